//! Reads the rules of other programs, from both packet filters of the kernel.

use kayak_core::health::firewall::{Family, Table, iptables};

use super::nftables::{self, KernelSets};
use crate::driver::local::{LocalError, command};

/// The family, the file that lists its loaded tables, and its program.
const LEGACY: [(Family, &str, &str); 2] = [
    (Family::Ip, "/proc/self/net/ip_tables_names", "iptables-legacy"),
    (Family::Ip6, "/proc/self/net/ip6_tables_names", "ip6tables-legacy"),
];

pub(super) struct Ruleset {
    /// Those with a filter for input, forwarding or output.
    pub(super) tables: Vec<Table>,
    pub(super) sets: KernelSets,
}

impl Ruleset {
    pub(super) async fn read() -> Result<Self, LocalError> {
        let mut tables = nftables::filter_tables().map_err(LocalError::Tables)?;
        for (family, names, program) in LEGACY {
            if !has_filter(names) {
                continue;
            }
            // Without the program, the table is one that the kernel has created at boot.
            let Some(mut save) = command::if_installed(&format!("{program}-save")) else { continue };
            let saved = command::run(save.args(["-t", "filter"]), "").await?;
            tables.push(iptables::parse(family, &String::from_utf8_lossy(&saved)));
        }
        Ok(Self { tables, sets: KernelSets::default() })
    }
}

/// The kernel has no events for changes of these tables.
pub(in crate::driver::local::network) fn has_legacy_tables() -> bool {
    LEGACY.iter().any(|(_, names, _)| has_filter(names))
}

/// The file exists only if the module is loaded.
fn has_filter(names: &str) -> bool {
    std::fs::read_to_string(names).is_ok_and(|tables| tables.lines().any(|table| table == "filter"))
}

pub(super) fn legacy_program(family: Family) -> &'static str {
    LEGACY[usize::from(family == Family::Ip6)].2
}
