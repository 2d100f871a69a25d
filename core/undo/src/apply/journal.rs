//! Defines the state file of `--apply`.

use serde::{Deserialize, Serialize};

use crate::ServerState;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Journal {
    /// A hash of the options that select the rows.
    pub request: u64,
    /// It replaces a range of times, which would otherwise move and take in the undo's own changes.
    pub range: (u64, u64),
    pub(super) rows: u64,
    /// A hash of the GTIDs, which tells streams apart. Version 1.0 saved neither this nor the server.
    pub(super) transactions: Option<u64>,
    /// The target after the last commit that is known.
    pub server: Option<ServerState>,
    pub(super) committed: Progress,
    pub(super) doubt: Option<Doubt>,
    /// What version 1.0 saved instead of `doubt`.
    #[serde(skip_serializing)]
    pub(super) in_doubt: Option<(Progress, Witness)>,
}

/// The state after a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The row changes that were reversed or skipped.
    pub processed: u64,
    pub skipped: u64,
    pub differences: u64,
    pub dangling: u64,
    /// A hash of the processed changes.
    pub(super) fingerprint: Option<u64>,
    /// What the server's session knows of the skipped changes.
    pub(super) marks: Vec<String>,
}

/// A batch whose COMMIT may have been sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Doubt {
    pub(super) progress: Progress,
    /// The statement that prepares a session for the witnesses.
    pub session: String,
    pub witnesses: Vec<Witness>,
}

/// A query with its results outside and inside the transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Witness {
    pub query: String,
    pub before: String,
    pub after: String,
}

impl Journal {
    pub fn parse(json: &[u8]) -> Option<Journal> {
        let mut journal: Journal = serde_json::from_slice(json).ok()?;
        if let Some((progress, witness)) = journal.in_doubt.take() {
            let session = "SET time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES'".to_owned();
            journal.doubt = Some(Doubt {
                progress,
                session,
                witnesses: vec![witness],
            });
        }
        let is_valid =
            |progress: &Progress| (progress.skipped..=journal.rows).contains(&progress.processed);
        let is_valid = is_valid(&journal.committed)
            && journal.doubt.iter().all(|doubt| is_valid(&doubt.progress));
        is_valid.then_some(journal)
    }

    /// Whether its batches have reached this other server through replication, as after a failover.
    pub fn is_replicated_to(&self, other: &ServerState) -> bool {
        self.committed.processed > 0
            && self
                .server
                .as_ref()
                .is_some_and(|server| !server.executed.is_empty() && other.includes(server))
    }
}

impl Journal {
    /// Whether anything may have been committed.
    pub fn has_progress(&self) -> bool {
        self.committed.processed > 0 || self.doubt.is_some()
    }
}

impl Doubt {
    /// Returns whether the batch was committed, unless the witnesses contradict each other or say nothing.
    pub(super) fn is_committed(&self, results: &[String]) -> Option<bool> {
        assert_eq!(results.len(), self.witnesses.len());
        let pairs = || self.witnesses.iter().zip(results);
        let is_after = pairs().any(|(witness, now)| witness.after == *now);
        let is_before = pairs().any(|(witness, now)| witness.before == *now);
        (is_after != is_before).then_some(is_after)
    }
}
