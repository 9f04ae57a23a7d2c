//! Groups the commands in `kayak --help`, which clap does not support.

use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::{Command, CommandFactory as _};

use crate::commands::Cli;

const GROUPS: &[(&str, &[&str])] = &[
    ("Create and remove a cluster", &["config", "preflight", "up", "plan", "upgrade", "down"]),
    ("Join machines", &["token", "join"]),
    ("Stop and start a cluster", &["stop", "resume", "enable", "disable"]),
    (
        "Check and repair a cluster",
        &["status", "dashboard", "monitoring", "audit", "certs", "support", "recover"],
    ),
    ("Keep the data of a cluster", &["backup", "restore", "etcd", "admin"]),
    ("Use a cluster", &["kubectl", "kubeconfig", "forward", "image", "node", "network"]),
    ("Learn and test", &["phases", "drill", "render", "start"]),
    ("Manage kayak", &["bundle", "completions", "man"]),
];

const EXIT_CODES: &str = "\
Exit codes:
  0  success; with `status`: the cluster is healthy; with `audit`: no findings
  1  the command failed; the message says what was changed
  2  the command line or a file is invalid; nothing was changed
  3  with `plan --detailed-exitcode`: there is something to do
`kubectl`, `etcd ctl` and `node shell` return the exit code of the program that they run.";

pub fn command() -> Command {
    let command = Cli::command();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}Options:\n{{options}}{{after-help}}",
        grouped(&command)
    );
    let after = format!("{EXIT_CODES}\n\n`kayak COMMAND --help` has details and examples.");
    command.help_template(StyledStr::from(template)).after_help(after)
}

/// Commands without a group come last.
fn grouped(command: &Command) -> String {
    let visible: Vec<_> = command.get_subcommands().filter(|it| !it.is_hide_set()).collect();
    let width = visible.iter().map(|it| it.get_name().len()).max().unwrap_or(0);
    let mut text = String::new();
    let mut section = |heading: &str, commands: &[&&Command]| {
        if !commands.is_empty() {
            // Writing to a string does not fail.
            let _ = writeln!(text, "{heading}:");
        }
        for it in commands {
            let about = it.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {:width$}  {about}", it.get_name());
        }
        if !commands.is_empty() {
            text.push('\n');
        }
    };
    for (heading, names) in GROUPS {
        let commands: Vec<_> =
            names.iter().filter_map(|name| visible.iter().find(|it| it.get_name() == *name)).collect();
        section(heading, &commands);
    }
    let others: Vec<_> = visible.iter().filter(|it| !is_grouped(it.get_name())).collect();
    section("More", &others);
    text
}

fn is_grouped(name: &str) -> bool {
    GROUPS.iter().any(|(_, names)| names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::without_json;

    const WITH_JSON: &str = "\
        backup get, backup keygen, backup list, backup show, restore, dashboard, monitoring, network check, admin export, admin import, admin take-over, forward, \
        etcd adopt, etcd defrag, etcd members, etcd move-leader, etcd status, \
        audit, bundle build, bundle export, bundle import, bundle ls, bundle pull, bundle push, bundle verify, \
        certs renew, certs rotate-ca, config diff, \
        config edit, config schema, config show, config validate, disable, down, drill, enable, \
        image list, image load, image remove, join, kubeconfig, node add, node drain, node list, node ps, node reboot, \
        node remove, phases, plan, preflight, recover, render, resume, start, status, stop, \
        support, token create, token list, token revoke, up, upgrade plan, upgrade rehearse, \
        upgrade undo";

    /// Returns all visible commands that can be run, with their names.
    fn commands() -> Vec<(String, Command)> {
        fn walk(words: &str, command: &Command, found: &mut Vec<(String, Command)>) {
            for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
                let words = format!("{words} {}", sub.get_name());
                if sub.has_subcommands() {
                    walk(&words, sub, found);
                } else {
                    found.push((words.trim().to_owned(), sub.clone()));
                }
            }
        }
        let mut found = Vec::new();
        walk("", &command(), &mut found);
        found
    }

    #[test]
    fn every_command_and_option_has_a_help() {
        for (words, command) in commands() {
            assert!(command.get_about().is_some(), "{words}");
            for argument in command.get_arguments() {
                assert!(argument.get_help().is_some(), "{words} {}", argument.get_id());
            }
        }
    }

    #[test]
    fn every_command_has_json_output_or_a_reason() {
        for (words, _) in commands() {
            let (with, without) =
                (WITH_JSON.split(", ").any(|known| known == words), without_json(&words).is_some());
            assert!(with != without, "{words}");
        }
    }

    #[test]
    fn every_command_is_in_a_group() {
        let help = command().render_help().to_string();
        for sub in command().get_subcommands().filter(|sub| !sub.is_hide_set()) {
            assert!(is_grouped(sub.get_name()), "{} is in no group of `GROUPS`", sub.get_name());
            assert!(help.contains(&format!("\n  {} ", sub.get_name())), "{help}");
        }
        assert!(help.contains("Exit codes:") && help.contains("--output"), "{help}");
    }
}
