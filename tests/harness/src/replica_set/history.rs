//! Judges the commits that clients were told about, without asking kingbus.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::mysqld::Server;

/// An acknowledged commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Commit {
    /// The `AUTO_INCREMENT` value of its row.
    pub(super) id: u64,
    pub(super) client: usize,
    pub(super) attempt: u64,
    /// The port of the server that acknowledged it.
    pub(super) server: u16,
    pub(super) started: Instant,
    pub(super) ended: Instant,
}

/// All acknowledged commits. Those of one client are in order.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub(super) commits: Vec<Commit>,
}

impl History {
    /// Asserts that the source has the row of every commit.
    pub fn assert_stored(&self, source: &Server) {
        assert!(!self.commits.is_empty(), "nothing was committed");
        let rows = source.rows("SELECT id, client, attempt FROM shop.writes");
        let rows: BTreeSet<(u64, usize, u64)> = rows.into_iter().collect();
        let is_lost = |one: &&Commit| !rows.contains(&(one.id, one.client, one.attempt));
        let lost: Vec<_> = self.commits.iter().filter(is_lost).collect();
        assert!(
            lost.is_empty(),
            "port {} has lost {} acknowledged commits, starting with {:?}",
            source.port(),
            lost.len(),
            lost[0]
        );
    }

    /// Asserts that two servers never acknowledged commits at the same time.
    pub fn assert_one_writer(&self) {
        let conflict = self.conflict();
        assert!(
            conflict.is_none(),
            "two servers acknowledged commits: {conflict:?}"
        );
    }

    /// Returns two commits that no single writer could have acknowledged.
    ///
    /// A lone writer has every earlier commit, so it assigns a higher ID to a transaction that starts
    /// after one was acknowledged. Two writers each miss the other's rows, so their IDs repeat or run
    /// backwards. An acknowledgement that a frozen server delivers late is no conflict.
    pub(super) fn conflict(&self) -> Option<(Commit, Commit)> {
        let [mut by_start, mut by_end, mut by_id] = [(); 3].map(|()| self.commits.clone());
        by_start.sort_by_key(|one| one.started);
        by_end.sort_by_key(|one| one.ended);
        by_id.sort_by_key(|one| one.id);
        let (mut ended, mut highest) = (by_end.into_iter().peekable(), None::<Commit>);
        for commit in by_start {
            while let Some(earlier) = ended.next_if(|one| one.ended < commit.started) {
                highest = highest.filter(|one| one.id > earlier.id).or(Some(earlier));
            }
            if let Some(earlier) = highest.filter(|one| one.id >= commit.id) {
                return Some((earlier, commit));
            }
        }
        let repeated = by_id.windows(2).find(|pair| pair[0].id == pair[1].id);
        repeated.map(|pair| (pair[0], pair[1]))
    }

    /// Returns a client's longest time without a commit since `since`, once it has completed a
    /// transaction that started after `until`.
    pub(super) fn longest_gap(
        &self,
        client: usize,
        since: Instant,
        until: Instant,
    ) -> Option<Duration> {
        let own = self.commits.iter().rev().filter(|one| one.client == client);
        own.clone().next().filter(|latest| latest.started > until)?;
        let recent = own.map(|one| one.ended).take_while(|&ended| ended > since);
        let times: Vec<Instant> = recent.chain([since]).collect();
        times.windows(2).map(|pair| pair[0] - pair[1]).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each commit is its server, its ID, and its start and end in seconds.
    fn has_conflict(commits: &[(u16, u64, u64, u64)]) -> bool {
        let origin = Instant::now();
        let commit = |&(server, id, started, ended)| Commit {
            id,
            client: 0,
            attempt: 0,
            server,
            started: origin + Duration::from_secs(started),
            ended: origin + Duration::from_secs(ended),
        };
        let commits = commits.iter().map(commit).collect();
        History { commits }.conflict().is_some()
    }

    #[test]
    fn second_writer_is_a_conflict_and_a_late_acknowledgement_is_not() {
        assert!(!has_conflict(&[
            (1, 1, 0, 9),
            (2, 2, 3, 4),
            (2, 3, 5, 6),
            (1, 4, 10, 11)
        ]));
        assert!(has_conflict(&[(1, 1, 0, 1), (2, 5, 2, 3), (1, 2, 4, 5)]));
        assert!(has_conflict(&[(1, 1, 0, 1), (1, 2, 2, 9), (2, 2, 3, 4)]));
    }
}
