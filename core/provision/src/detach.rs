//! Plans moving a replica back to the source.

use kingbus_log::state::failover_state::Server;

use crate::attach::require_replication_privileges;
use crate::channel::{ChannelSettings, Redirect};
use crate::error::{Error, Problem};
use crate::history::gtids;
use crate::inspection::Inspection;
use crate::plan::Plan;
use crate::waits;
use crate::world::{Task, World};

/// Makes a replica replicate directly from the source.
pub struct Detach {
    pub server: Server,
    pub channel: ChannelSettings,
}

impl Detach {
    pub(crate) fn plan(&self, world: &mut dyn World) -> Result<Plan, Error> {
        let target = Inspection::of_replica(world, &self.server)?;
        let (server, seen, source) = (&target.server, &target.seen, &target.source);
        require_replication_privileges(server, seen)?;
        let current = target
            .own_channel()
            .ok_or_else(|| target.problem(Problem::NoChannel))?;
        // The source's markers would hide that for good.
        let abandoned = seen.executed.applied_of(&target.cluster.abandoned);
        if !abandoned.is_empty() {
            return Err(target.problem(Problem::HasAbandoned(gtids(&abandoned))));
        }
        let purged = source.purged.minus(&seen.executed);
        if !purged.is_empty() {
            return Err(target.problem(Problem::PurgedBySource(gtids(&purged))));
        }
        let redirect = Redirect {
            server,
            seen,
            name: &current.name,
            current: Some(current),
            settings: &self.channel,
            upstreams: std::slice::from_ref(&target.cluster.source),
            keeps_ca: current.source_uuid == Some(source.uuid),
            was_source: false,
        };
        let mut plan = Plan::default();
        redirect.stop(&mut plan);
        redirect.connect(world, &mut plan)?;
        waits::plan_catch_up(&mut plan, server, &current.name, source.uuid);
        if let Some(id) = seen.server_id() {
            plan.task(
                server,
                "Remove it from kingbus's replicas",
                Task::ForgetReplica(id),
            );
        }
        if target.is_candidate() {
            plan.notes.push(format!(
                "{server} remains a candidate. To change that, run `kingbus candidates remove {server}`."
            ));
        }
        if source.semi_sync().is_some() && seen.is_on("rpl_semi_sync_replica_enabled") {
            plan.notes.push(format!(
                "{server} is a semi-sync replica, and will acknowledge commits that kingbus may not have."
            ));
        }
        Ok(plan)
    }
}
