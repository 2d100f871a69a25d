//! Compares a recovered log with the servers. The log may predate a failover, and acting on it would then
//! fence the real source and ingest the old one's errant transactions.

use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Persisted;
use kingbus_log::state::safeguards::Quarantine;
use kingbus_mysql::Observation;

use crate::checks::gtids;
use crate::servers::Watch;
use crate::topology::Topology;

impl Topology<'_> {
    /// Explains why the source in a recovered log cannot be confirmed, and what to do.
    pub(crate) fn recovery_conflict(&self) -> Option<String> {
        if !self.view.safeguards().is_source_unconfirmed {
            return None;
        }
        let source = self.view.source()?;
        let reason = self.sign_of_failover(&source)?;
        Some(format!(
            "The recovered log names {source} as the source, but {reason}. Ingest and failover are \
             suspended. Run `kingbus source set` with the server that applications last wrote to."
        ))
    }

    /// Explains why a server that was unreachable during a recovery may still have replaced the source. The
    /// log's records about it prove nothing, because the lost entries may have cleared them.
    pub(crate) fn recovery_doubt(&self, server: &Server, watch: &Watch) -> Option<String> {
        let sign = match &watch.seen {
            None => format!("{server} has been unreachable since the recovery"),
            // Outside maintenance, these signs have their own alerts.
            Some(seen) if self.view.is_in_maintenance(server) => {
                self.sign_of_promotion(server, seen)?
            }
            Some(_) => return None,
        };
        Some(format!(
            "Candidate {sign}. If it had replaced the source before the recovery, its transactions are \
             missing: stop the applications' writes until you have checked it."
        ))
    }

    fn sign_of_failover(&self, source: &Server) -> Option<String> {
        let successor = self
            .others()
            .find_map(|(server, watch)| self.sign_of_promotion(server, watch.seen.as_ref()?));
        if successor.is_some() {
            return successor;
        }
        if let Some((server, _)) = self
            .servers
            .iter()
            .find(|(_, watch)| watch.asked_at.is_none())
        {
            return Some(format!("{server} has not been checked yet"));
        }
        match self.current(source) {
            Some(seen) if seen.is_writable() => None,
            Some(seen) if self.looks_demoted(source, seen) => {
                Some("it has been demoted".to_owned())
            }
            Some(_) | None => {
                let (server, _) = self.others().find(|(_, watch)| watch.seen.is_none())?;
                Some(format!(
                    "{server} cannot be checked, and may have replaced it"
                ))
            }
        }
    }

    fn sign_of_promotion(&self, server: &Server, seen: &Observation) -> Option<String> {
        // The members of a group have one history.
        if self.is_in_source_group(seen) {
            return None;
        }
        let is_replica = self
            .own_channel(server, seen)
            .is_some_and(|channel| channel.is_running());
        if seen.is_writable() && !is_replica {
            return Some(format!("{server} is writable"));
        }
        let recorded = self.view.safeguards().quarantined.get(server);
        let is_known = matches!(recorded, Some(Quarantine::Diverged(gtid)) if seen.has_gtid(*gtid));
        let errant = self.errant(server, seen);
        (!errant.is_empty() && !is_known)
            .then(|| format!("{server} has errant GTIDs: {}", gtids(&errant)))
    }

    fn looks_demoted(&self, source: &Server, seen: &Observation) -> bool {
        let was_writable = self.view.intents.source.writable && !self.view.is_changing_source();
        let is_fenced = seen.persisted_read_only() == Some(Persisted::both(true));
        was_writable && (is_fenced || self.own_channel(source, seen).is_some())
    }
}
