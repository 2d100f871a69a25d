//! Handles what follows from a MariaDB replica knowing only its GTID position.

use kingbus_base::types::Index;

use super::Replicas;
use crate::engine::Env;
use crate::models::source::mariadb::{position, reached_by};
use crate::oracles::{Verdict, check_unknown_position};

impl Replicas {
    /// Gives a replica all that the source has.
    pub(crate) fn read_ahead(&mut self, env: &mut Env<'_>, number: u64) -> Verdict {
        let Some(replica) = self
            .replicas
            .iter()
            .position(|model| model.number == number)
        else {
            return Ok(());
        };
        self.disconnect(env, replica, "moved to the source")?;
        let executed = env.sources.primary().executed();
        self.replicas[replica].restore(executed.clone());
        let is_ahead = !env.oracles.history.executed().contains_set(executed);
        env.probes.hit_if(is_ahead, "replica_read_ahead");
        Ok(())
    }

    /// Takes a replica back to a random point of the stored history.
    pub(super) fn restore_backup(&mut self, env: &mut Env<'_>, replica: usize) -> Verdict {
        self.disconnect(env, replica, "restored")?;
        let model = &mut self.replicas[replica];
        let (last, _) = env.oracles.state.last().unwrap_or_default();
        let entry = Index(model.rng.range(0, last.0));
        model.restore(env.oracles.history.executed_before(entry));
        env.probes.hit("replica_restored");
        Ok(())
    }

    /// Stops expecting the transactions that precede a replica's position only because a source has lost
    /// its tail and reused the GTIDs. No server could tell that the replica is missing them.
    pub(super) fn excuse_forks(&mut self, env: &mut Env<'_>) {
        if !env.sources.primary().is_mariadb() {
            return;
        }
        let lost = env.sources.lost();
        for model in &mut self.replicas {
            let stored = env.oracles.history.executed();
            let executed = &mut model.have.executed;
            let known = position(executed).intersection(stored);
            let mut hidden = reached_by(stored, &known.intersection(&lost));
            hidden.union(&reached_by(&stored.intersection(&lost), &known));
            hidden.subtract(executed);
            if !hidden.is_empty() {
                executed.union(&hidden);
                env.excuse("excused_replica_of_a_fork", hidden);
            }
        }
    }

    /// Checks a node's claim that a replica's GTID position is not in the binlog.
    pub(super) fn check_refused_gtid(
        &self,
        env: &mut Env<'_>,
        replica: usize,
        text: &str,
    ) -> Verdict {
        let model = &self.replicas[replica];
        let conn = model.conn.as_ref().expect("it is connected");
        let applied = env
            .oracles
            .history
            .executed_before(env.oracles.state.next(conn.node));
        let mut unknown = position(&model.have.executed).minus(&applied);
        // A blocking dump has to wait for what can still arrive.
        if conn.ends_at.is_none() {
            let mut awaited = unknown.minus(&reached_by(&unknown, &applied));
            if let Some(link) = &env.nodes[conn.node].link {
                awaited = awaited.intersection(env.sources.history(link.history).executed());
            }
            unknown.subtract(&awaited.minus(&env.sources.lost()));
        }
        env.probes.hit("gtid_position_refused");
        check_unknown_position(conn.node, &unknown, text)
    }
}
