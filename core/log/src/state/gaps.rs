//! Records where the stored binlog and the source's data may have parted, without any transaction to name.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::applied::Applied;
use super::catalog::SourceDefinition;
use super::failover_state::Server;
use super::safeguards::Safeguards;

/// Where the store has skipped GTIDs of the source. It is stored as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The ordinal of the binlog file, and the position in it.
    pub at: (u64, u64),
    /// The last transaction before it.
    pub after: Scn,
}

/// Why only a comparison can show that a new source has the stored rows. It is stored as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Doubt {
    /// Its binlog has later stored transactions, but not the contents of an earlier one.
    Omitted,
    /// Its binlog does not have the last stored transaction, and kingbus has not watched it.
    Purged,
}

impl Doubt {
    /// Stands among the server's differing tables.
    pub fn entry(self) -> &'static str {
        match self {
            Doubt::Omitted => "transactions that it has filtered out or skipped",
            Doubt::Purged => "transactions that its binlog does not show",
        }
    }
}

impl Safeguards {
    pub fn doubt(&self, server: &Server) -> Option<Doubt> {
        let tables = self.differing_tables.get(server)?;
        [Doubt::Omitted, Doubt::Purged]
            .into_iter()
            .find(|doubt| tables.contains(doubt.entry()))
    }

    /// Fails if GTIDs were skipped after a consumer's position. An SCN does not count them, so the GTIDs that
    /// it stands for may include them.
    pub fn check_no_gap_after(&self, position: Scn) -> Result<(), Refusal> {
        let order = |scn: Scn| (scn.number(), scn.generation());
        let is_later = |gap: &&Gap| order(position) <= order(gap.after);
        let Some(gap) = self.gaps.last().filter(is_later) else {
            return Ok(());
        };
        let text = format!(
            "the source has transactions after SCN {} that kingbus could not get, because they are not in \
             its binlog. Start at a later position, or with a snapshot",
            gap.after
        );
        Err(Refusal::new(ErrorCode::Purged, text))
    }
}

impl Applied {
    /// Call it when GTIDs have been skipped.
    pub(super) fn note_gap(&mut self) {
        let after = self.scn();
        if self.rules().marks_gaps_in_sinks {
            self.catalog.cdc.note_gap(after, self.index);
        }
        if self.stores_promotion_facts() {
            let ordinal = self.file.as_ref().map_or(0, |file| file.ordinal);
            let at = (ordinal, self.complete_position());
            self.catalog.safeguards.gaps.push(Gap { at, after });
        }
    }

    /// The sinks may have rows that the source does not have.
    pub(super) fn doubt_source(&mut self, server: &Server, doubt: Doubt) {
        let source = self.catalog.source.as_ref().map(SourceDefinition::server);
        if source.as_ref() != Some(server) {
            return;
        }
        let tables = &mut self.catalog.safeguards.differing_tables;
        let tables = tables.entry(server.clone()).or_default();
        if tables.insert(doubt.entry().to_owned()) {
            let scn = self.scn();
            self.catalog.cdc.note_gap(scn, self.index);
        }
    }
}

#[test]
fn position_in_a_later_source_is_after_the_gap() {
    let gap = Gap {
        at: (2, 400),
        after: Scn::new(1, 5),
    };
    let safeguards = Safeguards {
        gaps: vec![gap],
        ..Safeguards::default()
    };
    let passes = |(generation, number)| {
        let position = Scn::new(generation, number);
        safeguards.check_no_gap_after(position).is_ok()
    };
    assert_eq!(
        [(0, 2), (1, 5), (1, 6), (2, 5)].map(passes),
        [false, false, true, true]
    );
}
