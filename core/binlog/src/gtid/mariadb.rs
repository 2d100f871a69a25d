//! Represents MariaDB's GTIDs in GTID sets.
//!
//! `D-S-N` is number `N` of a UUID that encodes the domain `D` and the server ID `S`. A stored set has
//! exactly the stored transactions. MariaDB itself names only the last GTID of each domain (a *position*), or
//! of each server in each domain (a *state*). Because sequence numbers rise within a domain, either
//! stands for a prefix of the stored set.
//!
//! The conversions leave MySQL's sets unchanged.

use std::collections::BTreeMap;

use super::{GNO_MAX, Gtid, GtidSet, Tsid, Uuid};
use crate::Flavor;

/// No server generates such a UUID: its version is 0.
const PREFIX: [u8; 8] = *b"maria\0\0\0";

impl Uuid {
    /// Returns the stand-in for the UUID that a MariaDB server does not have.
    pub fn of_mariadb_server(server_id: u32) -> Uuid {
        Uuid::mariadb(0, server_id)
    }

    /// Parses the UUID of a MySQL server or the ID of a MariaDB server.
    pub fn of_identity(text: &str) -> Option<Uuid> {
        match text.parse() {
            Ok(id @ 1..) => Some(Uuid::of_mariadb_server(id)),
            _ => text.parse().ok(),
        }
    }

    fn mariadb(domain: u32, server_id: u32) -> Uuid {
        let prefix = u128::from(u64::from_be_bytes(PREFIX));
        Uuid((prefix << 64 | u128::from(domain) << 32 | u128::from(server_id)).to_be_bytes())
    }

    /// Returns the domain and the server ID, if this is MariaDB's.
    #[inline]
    pub fn as_mariadb(self) -> Option<(u32, u32)> {
        let bits = u128::from_be_bytes(self.0);
        self.0
            .starts_with(&PREFIX)
            .then_some(((bits >> 32) as u32, bits as u32))
    }

    /// Returns the UUID of the server on which GTIDs with this UUID originate.
    #[inline]
    pub fn server(self) -> Uuid {
        self.as_mariadb()
            .map_or(self, |(_, server_id)| Uuid::of_mariadb_server(server_id))
    }
}

impl Tsid {
    /// Returns the replication domain, if this is MariaDB's.
    #[inline]
    pub fn domain(self) -> Option<u32> {
        self.uuid.as_mariadb().map(|(domain, _)| domain)
    }
}

impl Gtid {
    /// Returns `None` if the sequence number is out of range.
    pub fn mariadb(domain: u32, server_id: u32, gno: u64) -> Option<Gtid> {
        let tsid = Tsid::untagged(Uuid::mariadb(domain, server_id));
        (1..=GNO_MAX).contains(&gno).then_some(Gtid { tsid, gno })
    }
}

impl GtidSet {
    /// Returns `None` for the empty set.
    pub fn flavor(&self) -> Option<Flavor> {
        Some(
            self.tsids()
                .next()?
                .domain()
                .map_or(Flavor::MySql, |_| Flavor::MariaDb),
        )
    }

    /// Returns the last GTID of each domain.
    pub fn domain_ends(&self) -> BTreeMap<u32, Gtid> {
        let domains = self.by_domain().into_iter();
        domains
            .filter_map(|(domain, mut gtids)| Some((domain, gtids.pop()?)))
            .collect()
    }

    /// Whether each domain has reached the position's sequence number, as `MASTER_GTID_WAIT` defines it.
    pub fn has_reached(&self, position: &GtidSet) -> bool {
        let ends = self.domain_ends();
        let mut wanted = position.domain_ends().into_iter();
        wanted.all(|(domain, gtid)| ends.get(&domain).is_some_and(|end| end.gno >= gtid.gno))
    }

    /// Returns the position after this set, like `gtid_binlog_pos`.
    pub fn position(&self) -> GtidSet {
        let mut position = self.of_mysql();
        position.extend(self.domain_ends().into_values());
        position
    }

    /// Returns the state after this set, like `gtid_binlog_state`.
    pub fn state(&self) -> Vec<Gtid> {
        self.by_domain().into_values().flatten().collect()
    }

    /// Returns the transactions up to a position in this set's history. Where the position is beyond the
    /// set, the numbers in between are assumed to exist.
    pub fn through(&self, position: &GtidSet) -> GtidSet {
        let (ends, wanted) = (self.domain_ends(), position.domain_ends());
        let mut prefix = self.truncated(|domain| wanted.get(&domain).map_or(0, |last| last.gno));
        for (domain, last) in wanted {
            let end = ends.get(&domain).map_or(0, |end| end.gno);
            if last.gno >= end {
                prefix.add_range(last.tsid, last.gno.min(end + 1), last.gno);
            }
        }
        prefix.union(&position.of_mysql());
        prefix
    }

    /// Returns the transactions of a server with this state, whose history may have diverged from the set's.
    ///
    /// Numbers alone prove nothing, because a new source reuses those that it has not seen. But a server
    /// that has `D-S-N` has all that `S` wrote earlier, and all that preceded it.
    pub fn executed_by(&self, state: &GtidSet) -> GtidSet {
        let (mut executed, mut shared) = (state.of_mysql(), BTreeMap::new());
        for (domain, gtids) in state.by_domain() {
            let mut end = gtids
                .iter()
                .filter_map(|gtid| self.last_up_to(*gtid))
                .max()
                .unwrap_or(0);
            shared.insert(domain, end);
            for gtid in gtids {
                executed.add_range(gtid.tsid, end + 1, gtid.gno);
                end = end.max(gtid.gno);
            }
        }
        executed.union(&self.truncated(|domain| shared.get(&domain).copied().unwrap_or(0)));
        executed
    }

    /// Like [`executed_by`](Self::executed_by), for a server that also reports `gtid_slave_pos`. After a
    /// restore, that has what its binlog lacks, and may have domains that will never be written again.
    pub fn executed_by_replica(&self, state: &GtidSet, replicated: &GtidSet) -> GtidSet {
        let (known, mut state) = (self.domain_ends(), state.clone());
        let ends = replicated.domain_ends().into_iter();
        state.extend(ends.filter_map(|(domain, gtid)| known.contains_key(&domain).then_some(gtid)));
        self.executed_by(&state)
    }

    /// Returns each domain's last GTID of each server, in ascending order.
    fn by_domain(&self) -> BTreeMap<u32, Vec<Gtid>> {
        let mut domains: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (&tsid, intervals) in self.axes() {
            if let (Some(domain), Some(interval)) = (tsid.domain(), intervals.last()) {
                domains.entry(domain).or_default().push(Gtid {
                    tsid,
                    gno: interval.last,
                });
            }
        }
        domains
            .values_mut()
            .for_each(|gtids| gtids.sort_by_key(|gtid| gtid.gno));
        domains
    }

    fn truncated(&self, end_of: impl Fn(u32) -> u64) -> GtidSet {
        let mut set = GtidSet::new();
        for (tsid, first, last) in self.ranges() {
            set.add_range(tsid, first, last.min(tsid.domain().map_or(0, &end_of)));
        }
        set
    }

    fn of_mysql(&self) -> GtidSet {
        self.filtered(|tsid| tsid.domain().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Server 2 has replaced server 1 in domain 0, and domain 7 has a jump.
    const STORED: &str = "0-1-1..211,0-2-212..220,7-1-1..2,7-1-1000";

    fn set(text: &str) -> GtidSet {
        text.parse().unwrap()
    }

    #[test]
    fn text_is_lossless() {
        assert_eq!(set(STORED).to_string(), STORED);
        assert_eq!(set(STORED).count(), 223);
        assert_eq!(set(STORED).position().to_string(), "0-2-220,7-1-1000");
        assert_eq!(
            " 4294967295-0-5 ".parse(),
            Ok(Gtid::mariadb(u32::MAX, 0, 5).unwrap())
        );
        for text in [
            "0-1",
            "0-1-0",
            "0-1-2-3",
            "4294967296-1-1",
            "0-1-5..",
            "0-1-5..3",
            "0-1-5:6",
            "2026-01-02",
        ] {
            assert!(text.parse::<GtidSet>().is_err(), "{text}");
        }
    }

    #[test]
    fn position_stands_for_a_prefix() {
        for (position, prefix) in [
            ("0-1-5", "0-1-1..5"),
            (
                "0-2-213,7-1-1000",
                "0-1-1..211,0-2-212..213,7-1-1..2,7-1-1000",
            ),
            (
                "7-3-1002,9-1-2",
                "7-1-1..2,7-1-1000,7-3-1001..1002,9-1-1..2",
            ),
            ("7-3-1000", "7-1-1..2,7-1-1000,7-3-1000"),
            (STORED, STORED),
        ] {
            assert_eq!(
                set(STORED).through(&set(position)),
                set(prefix),
                "{position}"
            );
        }
    }

    #[test]
    fn reused_numbers_are_another_history() {
        for (state, executed) in [
            ("0-1-213", "0-1-1..213"),
            ("0-1-200,0-3-900", "0-1-1..200,0-3-201..900"),
            (
                "0-1-211,0-2-220,0-3-222",
                "0-1-1..211,0-2-212..220,0-3-221..222",
            ),
            // Server 9 wrote before the stored binlog starts.
            ("0-9-3,0-2-212", "0-1-1..211,0-2-212"),
        ] {
            assert_eq!(
                set(STORED).executed_by(&set(state)),
                set(executed),
                "{state}"
            );
        }
        assert_eq!(
            set(STORED).executed_by_replica(&set("7-1-1"), &set("0-1-2,9-1-1")),
            set("0-1-1..2,7-1-1")
        );
    }

    #[test]
    fn mysql_sets_are_unchanged() {
        let mysql = set("11111111-2222-3333-4444-555555555555:3-5:9");
        for converted in [
            mysql.position(),
            set(STORED).through(&mysql),
            mysql.executed_by(&mysql),
        ] {
            assert_eq!(converted, mysql);
        }
    }
}
