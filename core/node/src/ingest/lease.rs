//! Claims the source for this cluster, and stands down when another cluster has the better claim.

use kingbus_base::types::NodeId;
use kingbus_log::state::catalog::{Command, StandDown};
use kingbus_source::lease::{Claim, LeaseReport, Rival, Standing};

use super::{IngestHandler, State};
use crate::config::RETRY_DUPLICATE_UUID_MS;

/// A leader that reported this recently is the predecessor of a new one.
const PREDECESSOR_MS_MAX: u64 = 30_000;

impl IngestHandler<'_> {
    pub(super) fn claim(&self) -> Claim {
        let (node, applied) = (self.node, &self.node.applied);
        let members: Vec<NodeId> = node.members().iter().map(|member| member.id).collect();
        // This is how a node ends up whose configuration was copied without `join`.
        let is_stray = members.len() == 1
            && node.config.members.iter().count() == 1
            && node.config.id != NodeId(1)
            && applied.ancestors.is_empty();
        let predecessor = self.health.reported_source();
        Claim {
            cluster: node.config.cluster,
            founder: applied.members.founder(),
            recovered_from: applied.ancestors.last().copied(),
            members,
            standing: match applied.file {
                _ if is_stray => Standing::Stray,
                Some(_) => Standing::Established,
                None => Standing::New,
            },
            succeeds_holder: predecessor.is_some_and(|(at, source)| {
                applied.catalog.stood_down.is_none()
                    && source.state.is_connected()
                    && node.ms_since(at) <= PREDECESSOR_MS_MAX
            }),
        }
    }

    pub(super) fn lease_reported(&mut self, report: LeaseReport) {
        match report {
            LeaseReport::Held => self.ingest.lease_error = None,
            LeaseReport::Missing(error) => self.ingest.lease_error = Some(error),
            LeaseReport::Rival(rival) => self.rival_found(rival),
        }
    }

    /// Called when a connection attempt has met no rival. A cluster that stood down and was resumed
    /// serves and fails over only from then on.
    pub(super) fn end_stand_down(&mut self) {
        if self.node.applied.catalog.stood_down.is_some()
            && self.consensus.is_all_applied(self.node)
        {
            self.consensus
                .propose_command(self.node, &Command::StandDown(None));
        }
    }

    fn rival_found(&mut self, rival: Rival) {
        let reason = match rival {
            Rival::Established => StandDown::SourceTaken,
            // The member is still here, so the rival was recovered from a copy of it.
            Rival::RecoveredFrom(member) if self.health.is_reachable(self.node, member) => return,
            Rival::RecoveredFrom(member) => StandDown::Recovered(member),
        };
        self.ingest.error = Some(self.node.with_source_address(&reason.to_string()));
        self.source_reached();
        // If the command is dropped, the next attempt finds the rival again.
        self.disconnect(State::Waiting(
            self.node.now.after_ms(RETRY_DUPLICATE_UUID_MS),
        ));
        self.consensus
            .propose_command(self.node, &Command::StandDown(Some(reason)));
    }
}
