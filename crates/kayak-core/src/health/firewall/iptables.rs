//! Reads the rules of iptables-legacy, which nftables does not list.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::{Backend, Chain, Expression, Family, Hook, Match, Rule, Table, Verdict};

/// Parses the output of `iptables-save -t filter`.
pub fn parse(family: Family, saved: &str) -> Table {
    let mut chains = BTreeMap::<String, Chain>::new();
    for line in saved.lines() {
        match words(line).as_slice() {
            [name, policy, ..] if name.starts_with(':') => {
                let hook = match name.as_str() {
                    ":INPUT" => Some(Hook::Input),
                    ":FORWARD" => Some(Hook::Forward),
                    ":OUTPUT" => Some(Hook::Output),
                    _ => None,
                };
                chains.insert(
                    name[1..].into(),
                    Chain { hook, drops_by_policy: policy == "DROP", rules: Vec::new() },
                );
            }
            [append, name, options @ ..] if append == "-A" => {
                let rules = &mut chains.entry(name.clone()).or_default().rules;
                rules.push(Rule { handle: rules.len() as u64 + 1, ..rule(options) });
            }
            _ => {}
        }
    }
    Table { backend: Backend::IptablesLegacy, family, name: "filter".into(), has_owner: false, chains }
}

/// Splits a line at spaces outside of quotes.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut is_quoted, mut characters) = (vec![String::new()], false, line.chars());
    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            ' ' if !is_quoted => words.push(String::new()),
            _ => {
                let character = if character == '\\' { characters.next() } else { Some(character) };
                words.last_mut().into_iter().for_each(|word| word.extend(character));
            }
        }
    }
    words
}

fn rule(mut words: &[String]) -> Rule {
    let (mut rule, mut is_negated) = (Rule::default(), false);
    while let [option, rest @ ..] = words {
        let count = if option == "--comment" {
            rest.len().min(1)
        } else {
            rest.iter().take_while(|word| !word.starts_with('-') && *word != "!").count()
        };
        let (values, rest) = rest.split_at(count);
        let value = values.first().cloned().unwrap_or_default();
        match option.as_str() {
            // A limit lets the first packets pass.
            "!" | "-m" | "--limit" | "--limit-burst" => {}
            "--comment" => rule.comment = Some(value),
            // The remaining options belong to the target.
            "-j" | "-g" => {
                rule.expressions.push(target(option, value));
                break;
            }
            _ => rule.expressions.push(
                condition(option, values)
                    .map_or(Expression::Unknown, |condition| Expression::Match { condition, is_negated }),
            ),
        }
        (words, is_negated) = (rest, option == "!");
    }
    rule
}

/// Targets that only change a packet, such as `TCPMSS`, count as jumps to empty chains.
fn target(option: &str, name: String) -> Expression {
    Expression::Verdict(match name.as_str() {
        "ACCEPT" => Verdict::Accept,
        "DROP" | "REJECT" => Verdict::Drop,
        "RETURN" => Verdict::Return,
        "LOG" | "NFLOG" => return Expression::Log,
        _ if option == "-g" => Verdict::Goto(name),
        _ => Verdict::Jump(name),
    })
}

fn condition(option: &str, values: &[String]) -> Option<Match> {
    const STATES: [&str; 9] =
        ["INVALID", "ESTABLISHED", "RELATED", "NEW", "", "", "SNAT", "DNAT", "UNTRACKED"];
    const TYPES: [&str; 6] = ["UNSPEC", "UNICAST", "LOCAL", "BROADCAST", "ANYCAST", "MULTICAST"];
    const FLAGS: [&str; 6] = ["FIN", "SYN", "RST", "PSH", "ACK", "URG"];
    let value = values.first()?;
    let flags = |text: &str| u8::try_from(bits(&FLAGS, text)).ok();
    Some(match option {
        "-i" => Match::Input(value.clone()),
        "-o" => Match::Output(value.clone()),
        "-s" => Match::Source(value.parse().ok()?),
        "-d" => Match::Destination(value.parse().ok()?),
        // A cluster's packets have no other protocols.
        "-p" => Match::Protocol(match value.as_str() {
            "tcp" => 6,
            "udp" => 17,
            other => other.parse().unwrap_or(0),
        }),
        "--sport" | "--sports" => Match::SourcePorts(ports(value)?),
        "--dport" | "--dports" => Match::DestinationPorts(ports(value)?),
        "--ctstate" | "--state" => Match::States(bits(&STATES, value)),
        "--dst-type" => Match::DestinationTypes(bits(&TYPES, value)),
        "--tcp-flags" => Match::TcpFlags { mask: flags(value)?, value: flags(values.get(1)?)? },
        _ => return None,
    })
}

/// Returns a mask with the bit of each name in a list such as `NEW,RELATED`.
fn bits(names: &[&str], list: &str) -> u16 {
    let positions = list.split(',').filter_map(|name| names.iter().position(|it| *it == name));
    positions.fold(0, |mask, position| mask | (1 << position))
}

fn ports(ranges: &str) -> Option<Vec<RangeInclusive<u16>>> {
    let parse = |text: &str| {
        let (first, last) = text.split_once(':').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    ranges.split(',').map(parse).collect()
}
