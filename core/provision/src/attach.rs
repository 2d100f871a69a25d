//! Plans moving a replica behind the cluster.

use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, Privilege, SessionError, on, printable};

use crate::channel::{Ca, ChannelSettings, Redirect};
use crate::error::{Error, Problem};
use crate::history::gtids;
use crate::inspection::{CHANNEL, Inspection};
use crate::plan::Plan;
use crate::world::{Task, World};
use crate::{accept_loss, marker, settings, waits};

/// Makes a server that has the source's data a replica of the nodes.
pub struct Attach {
    pub server: Server,
    pub channel: ChannelSettings,
    /// The addresses to use instead of those that the nodes report.
    pub nodes: Vec<Server>,
    pub as_candidate: bool,
    /// Whether to accept errant GTIDs, and a MariaDB replica of an unknown address.
    pub is_forced: bool,
}

impl Attach {
    pub(crate) fn plan(&self, world: &mut dyn World) -> Result<Plan, Error> {
        let target = Inspection::of_replica(world, &self.server)?;
        let (server, seen) = (&target.server, &target.seen);
        if marker::is_present(world, &target)? {
            return Err(target.problem(Problem::UnfinishedCopy));
        }
        if let Some(upstream) = target
            .own_channel()
            .filter(|_| !target.is_known() && !self.is_forced)
        {
            let address = printable(&format!("{}:{}", upstream.host, upstream.port));
            return Err(target.problem(Problem::UncertainUpstream(address)));
        }
        self.check(world, &target)?;
        let mut plan = Plan::default();
        start_maintenance(&mut plan, &target);
        if self.as_candidate || target.is_candidate() {
            settings::prepare_candidate(&mut plan, server, seen);
        } else if seen.is_writable() {
            plan.notes.push(format!(
                "{server} is writable, so a client can make its data differ from the source's."
            ));
        }
        self.replicate(world, &target, &mut plan)?;
        self.add_candidate(&target, &mut plan);
        self.enter_service(&target, &mut plan);
        let cluster = world.cluster()?;
        let is_new = self.as_candidate && !target.is_candidate();
        let is_uncompared =
            is_new && (!cluster.abandoned.is_empty() || cluster.differs(server, seen));
        let uncompared = is_uncompared.then_some("Run `kingbus replicas compare` for it first.");
        plan.omission = (cluster.known_difference(server).or(uncompared))
            .map(|text| format!("{server} cannot be promoted. {text}"));
        if !target.is_candidate() && cluster.may_hide_abandoned(seen) && plan.omission.is_none() {
            plan.omission = Some(format!(
                "kingbus cannot tell whether {server} has the rows of abandoned transactions. Run `kingbus \
                 replicas compare {server}`."
            ));
        }
        Ok(plan)
    }

    /// Fails unless replication would give the server the source's data.
    pub(crate) fn check(&self, world: &mut dyn World, target: &Inspection) -> Result<(), Error> {
        let seen = &target.seen;
        require_replication_privileges(&target.server, seen)?;
        if !target.history.is_shared_by(seen) {
            check_server_without_gtids(world, target)?;
        }
        let errant = target.errant();
        let skipped = target.history.skipped_by(seen);
        let unavailable = target.unavailable(world)?;
        let discarded = target.discarded(world, &seen.executed)?;
        let abandoned = seen.executed.applied_of(&target.cluster.abandoned);
        let acknowledges = target.source.semi_sync().is_some()
            && seen.is_on("rpl_semi_sync_replica_enabled")
            && target
                .own_channel()
                .is_some_and(|own| own.source_uuid == Some(target.source.uuid));
        let problem = if settings::is_before(seen, "ON") {
            Problem::GtidsOff(seen.variable("gtid_mode").to_owned())
        } else if let Some(id) = target.conflicting_id() {
            Problem::SameServerId(id)
        } else if !abandoned.is_empty() {
            Problem::HasAbandoned(gtids(&abandoned))
        } else if !errant.is_empty() && !self.is_forced {
            Problem::Errant(gtids(&errant))
        } else if !skipped.is_empty() {
            Problem::EarlyGtidsMissing(gtids(&skipped))
        } else if !unavailable.is_empty() {
            Problem::PurgedByCluster(gtids(&unavailable))
        } else if !discarded.is_empty() {
            Problem::WouldDiscard(gtids(&discarded))
        } else if acknowledges && !target.cluster.acknowledges {
            Problem::Acknowledges
        } else {
            return Ok(());
        };
        Err(target.problem(problem))
    }

    /// Adds the steps after which the server has caught up from the nodes.
    pub(crate) fn replicate(
        &self,
        world: &mut dyn World,
        target: &Inspection,
        plan: &mut Plan,
    ) -> Result<(), Error> {
        let (server, seen, cluster) = (&target.server, &target.seen, &target.cluster);
        let upstreams = if self.nodes.is_empty() {
            &cluster.nodes
        } else {
            &self.nodes
        };
        if upstreams.is_empty() {
            return Err(Error::NoNodes);
        }
        if matches!(self.channel.ca, Ca::Path(_)) && !seen.dialect().has_modern_tls {
            return Err(target.problem(Problem::OldTls));
        }
        if self.nodes.is_empty() && upstreams.len() < cluster.node_count {
            plan.notes.push(format!(
                "Only {} of {} nodes have reported their address. Attach {server} again when all are up, \
                 or use --node.",
                upstreams.len(),
                cluster.node_count
            ));
        }
        let current = target.own_channel();
        let has_default = target.channels().any(|channel| channel.name.is_empty());
        let name = match current {
            Some(channel) => &channel.name,
            None if has_default => CHANNEL,
            None => "",
        };
        let redirect = Redirect {
            server,
            seen,
            name,
            current,
            settings: &self.channel,
            upstreams,
            keeps_ca: current.is_some_and(|channel| target.is_from_cluster(channel)),
            was_source: !cluster.stored.of_uuid(seen.uuid).is_empty()
                && !seen.binlog_state.is_empty()
                && target.errant().is_empty(),
        };
        settings::disable_semi_sync(plan, server, seen);
        if let Some(is_full) = cluster.logs_column_names {
            settings::set_row_metadata(plan, server, seen, is_full);
        }
        redirect.stop(plan);
        if !seen.executed.emptied().contains_set(&cluster.abandoned) {
            let title = "Commit empty transactions in place of the abandoned ones";
            plan.call(server, title, accept_loss::skip_abandoned);
        }
        if seen.is_mariadb() {
            // A node refuses a position that it does not know yet.
            plan.call(
                server,
                "Wait until kingbus has its transactions",
                waits::stored,
            );
        }
        redirect.connect(world, plan)?;
        let upstream = cluster.identity(seen.release().flavor());
        waits::plan_catch_up(plan, server, name, upstream);
        if current.is_none_or(|channel| channel.filters.is_empty() && channel.delay_s == 0) {
            plan.call(
                server,
                "Check that it has the source's tables",
                waits::has_tables,
            );
        }
        Ok(())
    }

    pub(crate) fn add_candidate(&self, target: &Inspection, plan: &mut Plan) {
        if self.as_candidate && !target.is_candidate() {
            plan.task(&target.server, "Add it as a candidate", Task::AddCandidate);
        }
    }

    pub(crate) fn enter_service(&self, target: &Inspection, plan: &mut Plan) {
        let (server, seen) = (&target.server, &target.seen);
        if !self.is_forced {
            let title = "Check that it has no errant GTIDs";
            plan.call(server, title, |world, server| {
                refuse_errant(world, server)?;
                refuse_restart(world, server)
            });
        }
        if target.is_candidate() {
            plan.task(server, "Leave maintenance mode", Task::Maintenance(false));
        } else if !self.as_candidate {
            return;
        }
        plan.call(server, "Check that it can be promoted", |world, server| {
            waits::ready(world, server)?;
            refuse_restart(world, server)
        });
        let line = format!("{} = ON", seen.dialect().fence_variable());
        settings::note_option_file(plan, server, seen, &line);
    }
}

/// Since the plan was made, a client may have written to the server, or its old source may have sent it a
/// transaction that a failover has discarded.
fn refuse_errant(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    let errant = Inspection::of(world, server)?.errant();
    if errant.is_empty() {
        return Ok(());
    }
    Err(Problem::Errant(gtids(&errant)).of(server))
}

/// Fails if the server has restarted while the cluster was asked, since that ends the command's session.
/// Its option file may have enabled semi-sync again, which stalls its applier.
fn refuse_restart(world: &mut dyn World, server: &Server) -> Result<(), Error> {
    on(world, server).observe()?;
    Ok(())
}

/// Keeps a failover from choosing a candidate that is being changed. The cluster refuses this for the source.
pub(crate) fn start_maintenance(plan: &mut Plan, target: &Inspection) {
    if target.is_candidate() {
        plan.task(
            &target.server,
            "Enter maintenance mode",
            Task::Maintenance(true),
        );
    }
}

pub(crate) fn require_replication_privileges(
    server: &Server,
    seen: &Observation,
) -> Result<(), Error> {
    let needed = [
        Privilege::ReplicationSlaveAdmin,
        Privilege::SystemVariablesAdmin,
    ];
    let missing = seen.missing_privileges(seen.release(), &needed);
    if missing.is_empty() {
        return Ok(());
    }
    Err(SessionError::privileges(server, &missing).into())
}

/// The binlog may not reach back to the creation of the source's tables, even if nothing was purged: GTIDs
/// can be enabled later, and a dump is loaded without logging.
fn check_server_without_gtids(world: &mut dyn World, target: &Inspection) -> Result<(), Error> {
    let own = on(world, &target.server).objects()?;
    let expected = on(world, &target.cluster.source).objects()?;
    if let Some(name) = expected.difference(&own).next() {
        return Err(target.problem(Problem::NeedsCopy(printable(&name.to_string()))));
    }
    let is_new_replica = target.history.is_empty() && target.own_channel().is_some();
    if !own.is_empty() && !is_new_replica {
        return Err(target.problem(Problem::NoCommonGtids));
    }
    Ok(())
}
