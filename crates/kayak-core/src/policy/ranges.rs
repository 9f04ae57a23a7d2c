//! Sets of addresses and ports as ranges. nftables refuses a set whose ranges overlap.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// Sorted pairs of the first and the last number, with gaps between them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(Vec<(u128, u128)>);

impl FromIterator<(u128, u128)> for Ranges {
    fn from_iter<I: IntoIterator<Item = (u128, u128)>>(ranges: I) -> Self {
        let mut sorted: Vec<_> = ranges.into_iter().filter(|(first, last)| first <= last).collect();
        sorted.sort_unstable();
        let mut merged: Vec<(u128, u128)> = Vec::new();
        for (first, last) in sorted {
            match merged.last_mut() {
                Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
                _ => merged.push((first, last)),
            }
        }
        Self(merged)
    }
}

impl Ranges {
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&number(address)))
    }

    /// Renders an anonymous set of ports; `None` if it is empty.
    pub(super) fn ports(&self) -> Option<String> {
        self.render(|port| port.to_string())
    }

    /// Renders an anonymous set of addresses; `None` if it is empty.
    pub(super) fn addresses(&self, is_ipv4: bool) -> Option<String> {
        self.render(|number| match u32::try_from(number) {
            Ok(number) if is_ipv4 => Ipv4Addr::from_bits(number).to_string(),
            _ => Ipv6Addr::from_bits(number).to_string(),
        })
    }

    fn render(&self, name: impl Fn(u128) -> String) -> Option<String> {
        let range = |&(first, last): &(u128, u128)| {
            if first == last { name(first) } else { format!("{}-{}", name(first), name(last)) }
        };
        let ranges: Vec<_> = self.0.iter().map(range).collect();
        (!ranges.is_empty()).then(|| format!("{{ {} }}", ranges.join(", ")))
    }
}

/// Returns the parts of `range` that are outside `except`.
pub(super) fn block(range: IpNet, except: &[IpNet]) -> Vec<(u128, u128)> {
    let bounds = |range: &IpNet| (number(range.network()), number(range.broadcast()));
    let holes = except.iter().filter(|hole| hole.addr().is_ipv4() == range.addr().is_ipv4());
    holes.map(bounds).fold(vec![bounds(&range)], |parts, (start, end)| {
        let split = |(first, last): (u128, u128)| {
            let before = start.checked_sub(1).map(|it| (first, last.min(it)));
            before.into_iter().chain(end.checked_add(1).map(|it| (first.max(it), last)))
        };
        parts.into_iter().flat_map(split).filter(|(first, last)| first <= last).collect()
    })
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_are_cut_out_up_to_the_ends_of_the_address_space() {
        let rendered = |range: &str, except: &[&str]| {
            let except: Vec<_> = except.iter().map(|it| it.parse().unwrap()).collect();
            Ranges::from_iter(block(range.parse().unwrap(), &except)).addresses(range.contains('.'))
        };
        assert_eq!(
            rendered("0.0.0.0/0", &["0.0.0.0/8", "10.0.0.0/8", "10.1.0.0/16"]).unwrap(),
            "{ 1.0.0.0-9.255.255.255, 11.0.0.0-255.255.255.255 }"
        );
        assert_eq!(
            rendered("::/0", &["8000::/1", "::/2"]).unwrap(),
            format!("{{ 4000::-7fff{} }}", ":ffff".repeat(7))
        );
        assert_eq!(rendered("10.0.0.7/31", &["10.0.0.6/32"]).unwrap(), "{ 10.0.0.7 }");
        assert_eq!(rendered("10.0.0.0/24", &["10.0.0.0/25", "10.0.0.128/25"]), None);
    }

    #[test]
    fn overlapping_and_adjacent_ranges_are_merged() {
        let ranges = Ranges::from_iter([(90, 100), (80, 80), (95, 96), (101, 110), (53, 53)]);
        assert_eq!(ranges.ports().unwrap(), "{ 53, 80, 90-110 }");
    }
}
