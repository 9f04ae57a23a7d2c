//! Where an entry belongs among the files of `KUBECONFIG`. kubectl takes each name, and the current context, from the first
//! file that has it.

/// What matters of an existing file.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Summary {
    pub current_context: Option<String>,
    pub has_entry: bool,
    pub has_other_contexts: bool,
}

/// The changes that add an entry. Files are counted from 0.
#[derive(Debug, PartialEq, Eq)]
pub struct Placement {
    /// The file that gets the entry.
    pub entry: usize,
    /// The file in which the entry becomes the current context.
    pub switch: Option<usize>,
    /// Whether the entry is the current context afterwards.
    pub is_current: bool,
}

/// Returns the file that decides the current context, and the context. A file that does not exist is `None`.
pub fn current_context(files: &[Option<Summary>]) -> Option<(usize, &str)> {
    files.iter().enumerate().find_map(|(at, file)| Some((at, file.as_ref()?.current_context.as_deref()?)))
}

/// Places the entry `name`. It becomes the current context with `switch`, or if there is none. Unless `are_all_files`, kubectl
/// may read further files.
pub fn place(name: &str, files: &[Option<Summary>], switch: bool, are_all_files: bool) -> Placement {
    let first =
        |accepts: fn(&Summary) -> bool| files.iter().position(|file| file.as_ref().is_some_and(accepts));
    let entry = first(|file| file.has_entry).or_else(|| first(|_| true)).unwrap_or(0);
    let current = current_context(files);
    if current.is_some_and(|(_, context)| context == name) {
        return Placement { entry, switch: None, is_current: true };
    }
    // Another file can select one of the other contexts.
    let has_none = current.is_none() && (are_all_files || first(|file| file.has_other_contexts).is_none());
    let switch = (switch || has_none).then(|| current.map_or(entry, |(at, _)| at.min(entry)));
    Placement { entry, switch, is_current: switch.is_some() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file is `-` if it does not exist, and else has words for its content.
    fn placed(files: &[&str], switch: bool, are_all_files: bool) -> (usize, Option<usize>, bool) {
        let summary = |file: &&str| {
            (*file != "-").then(|| Summary {
                current_context: file.split_once("current=").map(|(_, name)| name.to_owned()),
                has_entry: file.contains("entry"),
                has_other_contexts: file.contains("others"),
            })
        };
        let files: Vec<_> = files.iter().map(summary).collect();
        let Placement { entry, switch, is_current } = place("own", &files, switch, are_all_files);
        (entry, switch, is_current)
    }

    #[test]
    fn context_of_any_file_stays_current() {
        assert_eq!(placed(&["", "current=work"], false, true), (0, None, false));
        assert_eq!(placed(&["-", "current=work"], false, true), (1, None, false));
        assert_eq!(placed(&["current=work", "entry current=own"], false, true), (1, None, false));
        assert_eq!(placed(&["others", "entry current=own"], false, true), (1, None, true));
    }

    #[test]
    fn entry_becomes_current_if_no_file_sets_a_context() {
        assert_eq!(placed(&["-", "-"], false, true), (0, Some(0), true));
        assert_eq!(placed(&["-", "others"], false, true), (1, Some(1), true));
    }

    #[test]
    fn switch_is_written_where_kubectl_reads_it() {
        assert_eq!(placed(&["", "current=work"], true, true), (0, Some(0), true));
        assert_eq!(placed(&["current=work", "entry"], true, true), (1, Some(0), true));
    }

    #[test]
    fn unknown_files_may_select_another_context() {
        assert_eq!(placed(&["others"], false, false), (0, None, false));
        assert_eq!(placed(&["-"], false, false), (0, Some(0), true));
    }
}
