//! Formats an error with its causes.

use std::error::Error;

/// Returns the messages of an error and its causes in one line.
pub fn chain(error: &dyn Error) -> String {
    messages(error).join(": ")
}

/// Returns the messages of an error and its causes.
pub fn messages(error: &dyn Error) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        // kube writes an empty reason after some messages.
        let message = error.to_string().trim_end_matches(": ").to_owned();
        next = error.source();
        // Some libraries include the cause in the message.
        let is_repeated = messages.iter().any(|earlier| earlier.contains(&message));
        if !is_repeated && !next.is_some_and(|cause| is_dump(&message, cause)) {
            messages.push(message);
        }
    }
    messages
}

/// Whether a message is the cause's, followed by all of its fields, as in `kube::Error::Api`.
fn is_dump(message: &str, cause: &dyn Error) -> bool {
    let (text, fields) = (cause.to_string(), format!("{cause:?}"));
    text != fields && message.contains(&text) && message.contains(&fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Link {
        text: &'static str,
        #[source]
        source: Option<Box<Link>>,
    }

    #[test]
    fn each_cause_appears_once() {
        let link = |text, source: Option<Link>| Link { text, source: source.map(Box::new) };
        let refused = || link("connection refused", None);
        let asked = link("failed to ask", Some(link("failed to connect", Some(refused()))));
        assert_eq!(chain(&asked), "failed to ask: failed to connect: connection refused");
        let repeated = link("no answer (connection refused)", Some(refused()));
        assert_eq!(chain(&repeated), "no answer (connection refused)");
    }

    #[derive(Debug, thiserror::Error)]
    #[error("ApiError: {0} ({0:?})")]
    struct Dump(#[source] Link);

    #[test]
    fn fields_of_causes_are_left_out() {
        let dump = Dump(Link { text: "the pod is forbidden", source: None });
        assert!(dump.to_string().contains("Link {"));
        assert_eq!(chain(&dump), "the pod is forbidden");
    }
}
