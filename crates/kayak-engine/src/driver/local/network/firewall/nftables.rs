//! Reads rules of nftables by netlink: preflight runs before there is an `nft`, which also cannot show the matches of
//! iptables. Numbers are those of linux/netfilter/nf_tables.h; attributes are big-endian.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use kayak_core::health::firewall::{Backend, Chain, Element, Family, Hook, Rule, Sets, Table};
use kayak_system::netlink::{Netlink, attribute, attributes, nested};
use rustix::io::Errno;
use rustix::net::netlink::NETFILTER;

use super::expression::{self, Attributes};
use crate::driver::local::network::component_tables;

const SUBSYSTEM: u16 = 10 << 8;
const NEW_TABLE: u16 = SUBSYSTEM;
const GET_TABLE: u16 = SUBSYSTEM + 1;
const NEW_CHAIN: u16 = SUBSYSTEM + 3;
const GET_CHAIN: u16 = SUBSYSTEM + 4;
const NEW_RULE: u16 = SUBSYSTEM + 6;
const GET_RULE: u16 = SUBSYSTEM + 7;
const GET_SET: u16 = SUBSYSTEM + 10;
const GET_ELEMENT: u16 = SUBSYSTEM + 13;
/// The length of `nfgenmsg`, which begins with the family.
const HEADER: usize = 4;
const FAMILIES: [(Family, u8); 3] = [(Family::Inet, 1), (Family::Ip, 2), (Family::Ip6, 10)];
const DORMANT: u32 = 1;
const OWNED: u32 = 2;
/// firewalld drops everything with this table, for the moment in which it reloads.
const RELOADING: &str = "firewalld_policy_drop";

fn header(family: Family) -> Vec<u8> {
    let number = FAMILIES.iter().find(|(it, _)| *it == family).map_or(0, |(_, number)| *number);
    vec![number, 0, 0, 0]
}

fn name(kind: u16, name: &str) -> Vec<u8> {
    attribute(kind, &[name.as_bytes(), &[0]].concat())
}

/// Lists objects with their families. Each has its table's name as the first attribute.
fn list(kind: u16, request: &[u8]) -> io::Result<Vec<(Family, Vec<u8>)>> {
    let messages = match Netlink::open(Some(NETFILTER)).and_then(|kernel| kernel.list(kind, request)) {
        // The kernel has no nftables, or the table was just deleted.
        Err(error)
            if matches!(
                Errno::from_io_error(&error),
                Some(Errno::PROTONOSUPPORT | Errno::INVAL | Errno::NOENT)
            ) =>
        {
            Vec::new()
        }
        listed => listed?,
    };
    let object = |(_, body): (u16, Vec<u8>)| {
        let (family, _) = FAMILIES.iter().find(|(_, number)| Some(number) == body.first())?;
        Some((*family, body.get(HEADER..)?.to_vec()))
    };
    Ok(messages.into_iter().filter_map(object).collect())
}

fn list_in(kind: u16, family: Family, table: &str) -> io::Result<Vec<Vec<u8>>> {
    let objects = list(kind, &[header(family), name(1, table)].concat())?;
    let is_in_table = |body: &Vec<u8>| Attributes(body).text(1).as_deref() == Some(table);
    Ok(objects.into_iter().map(|(_, body)| body).filter(is_in_table).collect())
}

/// Lists the active tables that are not those of clusters, with their flags.
fn foreign_tables() -> io::Result<Vec<(Family, String, u32)>> {
    let table = |(family, body): (Family, Vec<u8>)| {
        let (name, flags) = (Attributes(&body).text(1)?, Attributes(&body).number(2).unwrap_or(0));
        let is_own = name.starts_with("kayak") || component_tables().any(|(_, table)| table == name);
        (!is_own && name != RELOADING && flags & DORMANT == 0).then_some((family, name, flags))
    };
    Ok(list(GET_TABLE, &[0; HEADER])?.into_iter().filter_map(table).collect())
}

pub(super) fn filter_tables() -> io::Result<Vec<Table>> {
    let mut tables = Vec::new();
    for (family, name, flags) in foreign_tables()? {
        let mut chains: BTreeMap<_, _> =
            list_in(GET_CHAIN, family, &name)?.iter().filter_map(|body| chain(Attributes(body))).collect();
        if chains.values().all(|chain| chain.hook.is_none()) {
            continue;
        }
        let sets = list_in(GET_SET, family, &name)?;
        let key_lengths =
            sets.iter().filter_map(|set| Some((Attributes(set).text(2)?, Attributes(set).size(5)?)));
        let key_lengths = key_lengths.collect();
        for body in list_in(GET_RULE, family, &name)? {
            if let Some(chain) = Attributes(&body).text(2).and_then(|name| chains.get_mut(&name)) {
                chain.rules.push(rule(Attributes(&body), &key_lengths));
            }
        }
        tables.push(Table {
            backend: Backend::Nftables,
            family,
            name,
            has_owner: flags & OWNED != 0,
            chains,
        });
    }
    Ok(tables)
}

fn chain(chain: Attributes<'_>) -> Option<(String, Chain)> {
    const DROP: u32 = 0;
    let is_filter = chain.text(7).as_deref() == Some("filter");
    let hook = match chain.nested(4).and_then(|hook| hook.number(1)).filter(|_| is_filter) {
        Some(1) => Some(Hook::Input),
        Some(2) => Some(Hook::Forward),
        Some(3) => Some(Hook::Output),
        _ => None,
    };
    Some((chain.text(3)?, Chain { hook, drops_by_policy: chain.number(5) == Some(DROP), rules: Vec::new() }))
}

fn expressions(rule: Attributes<'_>) -> impl Iterator<Item = (String, Attributes<'_>)> {
    let list = attributes(rule.get(4).unwrap_or_default()).map(|(_, element)| Attributes(element));
    list.filter_map(|it| Some((it.text(1)?, it.nested(2).unwrap_or(Attributes(&[])))))
}

fn rule(rule: Attributes<'_>, key_lengths: &BTreeMap<String, usize>) -> Rule {
    let handle = rule.get(3).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes);
    // nft keeps a comment in the user data, as type 0 and a length. iptables has a match for it.
    let comment = match rule.get(7) {
        Some([0, length, text @ ..]) => text.get(..usize::from(*length)).map(kayak_system::netlink::text),
        _ => expressions(rule).find_map(|(name, data)| expression::comment(&name, data)),
    };
    let decoded = expressions(rule).flat_map(|(name, data)| expression::decode(&name, data, key_lengths));
    Rule { handle, comment, expressions: decoded.collect() }
}

/// Returns everything that a table's behaviour depends on, for comparisons. `None` if it has no rules.
pub(crate) fn rules_of(family: Family, table: &str) -> io::Result<Option<Vec<u8>>> {
    let rules = list_in(GET_RULE, family, table)?;
    let mut content = Vec::new();
    // The flags of the table, the policies of its chains, and the expressions of its rules.
    for (objects, kind) in
        [(&list_in(GET_TABLE, family, table)?, 2), (&list_in(GET_CHAIN, family, table)?, 5), (&rules, 4)]
    {
        content.extend(objects.iter().filter_map(|body| Attributes(body).get(kind)).flatten());
    }
    Ok((!rules.is_empty()).then_some(content))
}

/// Lists the chains of other programs that translate addresses, as routers do.
pub(crate) fn translating_chains() -> io::Result<BTreeSet<String>> {
    let translates = |(name, data): (String, Attributes<'_>)| match name.as_str() {
        "masq" | "nat" => true,
        "target" => data.text(1).is_some_and(|it| ["MASQUERADE", "SNAT", "DNAT"].contains(&it.as_str())),
        _ => false,
    };
    let mut chains = BTreeSet::new();
    for (family, table, _) in foreign_tables()? {
        let rules = list_in(GET_RULE, family, &table)?;
        let rules =
            rules.iter().map(|body| Attributes(body)).filter(|rule| expressions(*rule).any(translates));
        chains.extend(rules.filter_map(|rule| Some(format!("{family} {table} {}", rule.text(2)?))));
    }
    Ok(chains)
}

/// Checks whether the kernel has an expression, with a transaction that is never committed. Without its attributes, an
/// expression that exists is invalid.
pub(crate) fn has_expression(expression: &str) -> io::Result<bool> {
    let (table, start) = (name(1, "kayak_preflight"), header(Family::Inet));
    let expressions = nested(4, &nested(1, &name(1, expression)));
    let rehearsed = Netlink::open(Some(NETFILTER))?.rehearse(&[
        (NEW_TABLE, [start.clone(), table.clone()].concat()),
        (NEW_CHAIN, [start.clone(), table.clone(), name(3, "chain")].concat()),
        (NEW_RULE, [start, table, name(2, "chain"), expressions].concat()),
    ]);
    match rehearsed.map_err(|error| (Errno::from_io_error(&error), error)) {
        Ok(()) | Err((Some(Errno::INVAL), _)) => Ok(true),
        Err((Some(Errno::NOENT), _)) => Ok(false),
        Err((_, error)) => Err(error),
    }
}

/// The family, the table, the set and the key.
type Query = (Family, String, String, Vec<u8>);

/// Asks the kernel once for each key. The kernel also finds a key in a range.
#[derive(Default)]
pub(super) struct KernelSets(RefCell<BTreeMap<Query, Element>>);

impl Sets for KernelSets {
    fn get(&self, table: &Table, set: &str, key: &[u8]) -> Element {
        let query = (table.family, table.name.clone(), set.to_owned(), key.to_vec());
        self.0.borrow_mut().entry(query).or_insert_with_key(element).clone()
    }
}

fn element((family, table, set, key): &Query) -> Element {
    let elements = nested(3, &nested(1, &nested(1, &attribute(1, key))));
    let request = [header(*family), name(1, table), name(2, set), elements].concat();
    match Netlink::open(Some(NETFILTER)).and_then(|kernel| kernel.send(GET_ELEMENT, &request)) {
        Ok(messages) => {
            let element =
                messages.first().and_then(|(_, body)| Attributes(body.get(HEADER..)?).nested(3)?.nested(1));
            Element::Present(element.and_then(|it| expression::verdict(it.nested(2)?)))
        }
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOENT) => Element::Absent,
        Err(_) => Element::Unknown,
    }
}
