//! Follows a packet through the chains of a firewall, without sending one: preflight changes nothing, and no packet can be
//! sent from the outside.

use std::cmp::Ordering;

use super::{Backend, Chain, Comparison, Expression, Family, Frontend, Packet, Table, Verdict};

/// The kernel's limit, `NFT_JUMP_STACK_SIZE`.
const MAX_DEPTH: usize = 16;
/// The verdict register, and sixteen of four bytes.
const REGISTERS: usize = 80;

/// Looks keys up in the sets of nftables. Block lists have too many elements to read them all.
pub trait Sets {
    fn get(&self, table: &Table, set: &str, key: &[u8]) -> Element;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Element {
    Absent,
    /// With a verdict if the set is a map of verdicts.
    Present(Option<Verdict>),
    Unknown,
}

/// A base chain that does not let a packet pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    pub backend: Backend,
    pub family: Family,
    pub table: String,
    pub chain: String,
    pub has_owner: bool,
    pub frontend: Frontend,
    /// The index of the first rule that logs or drops the packet; the number of rules if only the policy drops it. A rule
    /// that is inserted there leaves earlier ones in force, such as the bans of fail2ban.
    pub position: usize,
    /// False if a rule with an unknown condition may accept the packet.
    pub is_certain: bool,
}

impl Blocked {
    pub fn firewall(&self) -> String {
        match &self.frontend {
            Frontend::Ufw => "ufw".into(),
            Frontend::Firewalld { .. } => "firewalld".into(),
            Frontend::Iptables => format!("the iptables chain `{}`", self.chain),
            Frontend::Nftables => {
                format!("the nftables chain `{} {} {}`", self.family, self.table, self.chain)
            }
        }
    }

    pub fn is_in(&self, table: &Table) -> bool {
        (self.backend, self.family, &self.table) == (table.backend, table.family, &table.name)
    }

    pub fn is_same_chain(&self, other: &Self) -> bool {
        (self.backend, self.family, &self.table, &self.chain)
            == (other.backend, other.family, &other.table, &other.chain)
    }
}

/// Returns the base chains that drop or reject a packet.
pub fn blocked(tables: &[Table], sets: &dyn Sets, packet: &Packet) -> Vec<Blocked> {
    let tables = tables.iter().filter(|table| table.family.filters(packet.is_ipv4()));
    let chains = tables.flat_map(|table| table.chains.iter().map(move |(name, chain)| (table, name, chain)));
    let chains = chains.filter(|(.., chain)| chain.hook == Some(packet.hook));
    let follow = |(table, name, chain): (&Table, &String, &Chain)| {
        let mut walk = Walk { table, sets, packet, visited: Vec::new(), logged: false, may_accept: false };
        let position = walk.base_chain(chain)?;
        Some(Blocked {
            backend: table.backend,
            family: table.family,
            table: table.name.clone(),
            chain: name.clone(),
            has_owner: table.has_owner,
            frontend: Frontend::of(table, name, &walk.visited),
            position,
            is_certain: !walk.may_accept,
        })
    };
    chains.filter_map(follow).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Accepted,
    Dropped,
    /// The chain has ended, and the calling one continues.
    Returned,
}

struct Walk<'a> {
    table: &'a Table,
    sets: &'a dyn Sets,
    packet: &'a Packet,
    /// The chains that the packet has entered.
    visited: Vec<String>,
    logged: bool,
    may_accept: bool,
}

impl Walk<'_> {
    /// Returns [`Blocked::position`], or `None` if the packet passes.
    fn base_chain(&mut self, chain: &Chain) -> Option<usize> {
        let mut logged_at = None;
        for (index, rule) in chain.rules.iter().enumerate() {
            let outcome = self.rule(&rule.expressions, 0);
            logged_at = logged_at.or(self.logged.then_some(index));
            match outcome {
                None => {}
                Some(Outcome::Accepted) => return None,
                Some(Outcome::Returned) if !chain.drops_by_policy => return None,
                Some(Outcome::Dropped | Outcome::Returned) => return logged_at.or(Some(index)),
            }
        }
        logged_at.or(Some(chain.rules.len())).filter(|_| chain.drops_by_policy)
    }

    fn chain(&mut self, name: &str, depth: usize) -> Outcome {
        let Some(chain) = self.table.chains.get(name).filter(|_| depth < MAX_DEPTH) else {
            return Outcome::Returned;
        };
        self.visited.push(name.to_owned());
        chain
            .rules
            .iter()
            .find_map(|rule| self.rule(&rule.expressions, depth + 1))
            .unwrap_or(Outcome::Returned)
    }

    /// Returns `None` if the packet continues with the next rule, as it does after a rule with an unknown condition.
    fn rule(&mut self, expressions: &[Expression], depth: usize) -> Option<Outcome> {
        let (verdict, is_certain) = self.verdict(expressions)?;
        let (logged, visited) = (self.logged, self.visited.len());
        let outcome = match verdict {
            Verdict::Accept => Some(Outcome::Accepted),
            Verdict::Drop => Some(Outcome::Dropped),
            Verdict::Continue => None,
            Verdict::Return => Some(Outcome::Returned),
            Verdict::Jump(chain) => Some(self.chain(&chain, depth)).filter(|it| *it != Outcome::Returned),
            Verdict::Goto(chain) => Some(self.chain(&chain, depth)),
        };
        if is_certain {
            return outcome;
        }
        self.may_accept |= matches!(outcome, Some(Outcome::Accepted | Outcome::Returned));
        self.logged = logged;
        self.visited.truncate(visited);
        None
    }

    /// Returns the verdict of a rule that may match, and whether it certainly does.
    fn verdict(&mut self, expressions: &[Expression]) -> Option<(Verdict, bool)> {
        let (mut registers, mut is_certain) = (Registers([None; REGISTERS]), true);
        for expression in expressions {
            let holds = match expression {
                Expression::Load { field, to } => {
                    registers.store(*to, self.packet.load(field));
                    Some(true)
                }
                Expression::Bitwise { from, to, mask, xor } => {
                    let apply = |bytes: Vec<u8>| {
                        bytes
                            .iter()
                            .zip(mask)
                            .zip(xor)
                            .map(|((byte, mask), xor)| (byte & mask) ^ xor)
                            .collect()
                    };
                    registers.store(*to, registers.read(*from, mask.len()).map(apply));
                    Some(true)
                }
                Expression::Swap { from, to, length, size } => {
                    registers.store(*to, registers.read(*from, *length).map(|bytes| swapped(bytes, *size)));
                    Some(true)
                }
                Expression::Compare { register, comparison, value } => {
                    registers.read(*register, value.len()).map(|bytes| comparison.holds(bytes.cmp(value)))
                }
                Expression::Range { register, range, is_negated } => registers
                    .read(*register, range.start().len())
                    .map(|it| range.contains(&it) != *is_negated),
                Expression::Lookup { register, length, set, is_negated } => {
                    let key = registers.read(*register, *length);
                    match key.map_or(Element::Unknown, |key| self.sets.get(self.table, set, &key)) {
                        Element::Present(Some(verdict)) => return Some((verdict, is_certain)),
                        Element::Present(None) => Some(!is_negated),
                        Element::Absent => Some(*is_negated),
                        Element::Unknown => None,
                    }
                }
                Expression::Match { condition, is_negated } => {
                    Some(self.packet.matches(condition) != *is_negated)
                }
                Expression::Log => {
                    self.logged |= is_certain;
                    Some(true)
                }
                Expression::Verdict(verdict) => return Some((verdict.clone(), is_certain)),
                Expression::Unknown => None,
            };
            match holds {
                Some(true) => {}
                Some(false) => return None,
                None => is_certain = false,
            }
        }
        // A map of verdicts ends its rule. With an unknown key, it may accept.
        let is_open_map = !is_certain && matches!(expressions.last(), Some(Expression::Lookup { .. }));
        is_open_map.then_some((Verdict::Accept, false))
    }
}

fn swapped(mut bytes: Vec<u8>, size: usize) -> Vec<u8> {
    if cfg!(target_endian = "little") {
        bytes.chunks_mut(size.max(1)).for_each(<[u8]>::reverse);
    }
    bytes
}

impl Comparison {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::NotEqual => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::GreaterOrEqual => order.is_ge(),
        }
    }
}

/// `None` is a byte of unknown value.
struct Registers([Option<u8>; REGISTERS]);

impl Registers {
    /// Fills the last register with zeros, as the kernel does: keys of several fields depend on that.
    fn store(&mut self, at: usize, bytes: Option<Vec<u8>>) {
        let values: Vec<_> = match bytes {
            Some(mut bytes) => {
                bytes.resize(bytes.len().next_multiple_of(4), 0);
                bytes.into_iter().map(Some).collect()
            }
            None => vec![None; 4],
        };
        for (register, value) in self.0.iter_mut().skip(at).zip(values) {
            *register = value;
        }
    }

    fn read(&self, at: usize, length: usize) -> Option<Vec<u8>> {
        self.0.get(at..)?.get(..length)?.iter().copied().collect()
    }
}
