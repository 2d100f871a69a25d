//! Gives a replica the stored transactions that it is missing, without asking the source.
//!
//! ```text
//! let its own channel finish ── get that out of the way ── temporary channel to a node ── undo both
//! ```
//!
//! The replica's own channel keeps its address and position, by which another failover tool judges it. That
//! tool would take a leftover channel for the replica's source.

use std::slice;

use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{
    Action, CATCH_UP_CHANNEL, Channel, GtidWait, Observation, Privilege, SessionError, Threads, on,
    printable,
};

use crate::attach::require_replication_privileges;
use crate::channel::{ChannelSettings, Redirect};
use crate::cluster::Cluster;
use crate::error::{Error, Problem};
use crate::history::gtids;
use crate::inspection::{refuse_node, steady_cluster};
use crate::plan::{Plan, statements_of};
use crate::world::{Task, World};

const POLL_MS: u64 = 50;

/// The next node is tried if the channel has not been connected for this long.
const CONNECT_MS_MAX: u64 = 3_000;

/// The nodes expect a reader back that was connected for about this long.
const KNOWN_REPLICA_MS_MIN: u64 = 8_000;

const PUT_BACK_ATTEMPTS: usize = 3;

/// Brings replicas up to a set of transactions.
pub struct CatchUp {
    pub wanted: GtidSet,
    pub channel: ChannelSettings,
    /// The addresses to use instead of those that the nodes report.
    pub nodes: Vec<Server>,
    /// Whether to accept a server with newer writes, and a MariaDB replica of an unknown address.
    pub is_forced: bool,
}

/// The work on one server.
struct Job<'a> {
    catch_up: &'a CatchUp,
    world: &'a mut dyn World,
    server: &'a Server,
    cluster: Cluster,
    seen: Observation,
    wait: GtidWait,
    is_over: &'a dyn Fn() -> bool,
    /// What undoes the changes so far, the latest last. Each is noted first, since a reply can be lost.
    undo: Vec<Action>,
}

impl CatchUp {
    /// Returns how many transactions the server was missing. It gives up once `is_over`, and leaves the
    /// server's channels as they were in any case.
    pub fn run(
        &self,
        world: &mut dyn World,
        server: &Server,
        is_over: &dyn Fn() -> bool,
    ) -> Result<u64, Error> {
        refuse_node(world, server)?;
        on(world, server).lock()?;
        let seen = on(world, server).observe()?;
        let mut job = Job {
            catch_up: self,
            cluster: steady_cluster(world)?,
            wait: GtidWait::new(seen.uuid, self.wanted.clone(), u64::MAX, 0),
            world,
            server,
            seen,
            is_over,
            undo: Vec::new(),
        };
        let result = job.run();
        job.put_back().and(result)
    }
}

impl Job<'_> {
    fn run(&mut self) -> Result<u64, Error> {
        if self.temporary().is_some() {
            self.execute(&remove_temporary())?;
        }
        self.refresh()?;
        self.check_identity()?;
        let abandoned = &self.cluster.abandoned;
        let applied = self.seen.executed.applied_of(abandoned);
        if !applied.is_empty() {
            return Err(Problem::HasAbandoned(gtids(&applied)).of(self.server));
        }
        if !self.seen.executed.emptied().contains_set(abandoned) {
            return Err(Problem::NotEmptied(gtids(abandoned)).of(self.server));
        }
        let missing = self.wait.missing().count();
        if missing == 0 {
            return Ok(0);
        }
        self.check()?;
        while self.is_own_channel_working() {
            self.pause()?;
        }
        if !self.wait.missing().is_empty() {
            self.replicate()?;
        }
        Ok(missing)
    }

    fn check_identity(&self) -> Result<(), Error> {
        if !self.cluster.stored.intersects(&self.seen.executed) {
            return Err(Problem::NoCommonGtids.of(self.server));
        }
        if self.catch_up.is_forced {
            return Ok(());
        }
        if self.has_passed_by_another_writer() {
            return Err(Problem::OtherWriter.of(self.server));
        }
        if self.cluster.knows(self.server, &self.seen) {
            return Ok(());
        }
        let upstream = self.own().map(|own| format!("{}:{}", own.host, own.port));
        let upstream = printable(upstream.as_deref().unwrap_or("no server"));
        Err(Problem::UncertainUpstream(upstream).of(self.server))
    }

    /// Whether a MariaDB replica's position is from a new source. It then says nothing about the old one's.
    fn has_passed_by_another_writer(&self) -> bool {
        let stored = &self.cluster.stored;
        let [ends, purged] = [stored, &self.cluster.purged].map(GtidSet::domain_ends);
        let mut replicated = self.seen.replicated.domain_ends().into_iter();
        replicated.any(|(domain, last)| {
            !stored.contains(&last)
                && ends.get(&domain).is_some_and(|end| end.tsid != last.tsid)
                && purged.get(&domain).is_none_or(|end| end.gno < last.gno)
        })
    }

    fn check(&mut self) -> Result<(), Error> {
        let (seen, cluster, missing) = (&self.seen, &self.cluster, self.wait.missing());
        require_replication_privileges(self.server, seen)?;
        let mut unavailable = missing.intersection(&cluster.purged);
        if !unavailable.is_empty() {
            unavailable.subtract(&self.world.archived()?);
        }
        let lost = missing.of_uuid(seen.uuid);
        let own = self.own();
        let problem = if seen.group.is_some() {
            Problem::InGroup
        } else if !lost.is_empty() {
            Problem::OwnGtidsMissing(gtids(&lost))
        } else if self.has_newer_writes() && !self.catch_up.is_forced {
            Problem::HasNewerWrites(gtids(missing))
        } else if own.is_some_and(|own| own.delay_s > 0) {
            Problem::PartialReplica("a replication delay")
        } else if own.is_some_and(|own| !own.filters.is_empty()) {
            Problem::PartialReplica("a replication filter")
        } else if seen.is_mariadb() && own.is_some_and(|own| !own.auto_position) {
            Problem::PartialReplica("a position without GTIDs")
        } else if !unavailable.is_empty() {
            Problem::PurgedByCluster(gtids(&unavailable))
        } else {
            return Ok(());
        };
        Err(problem.of(self.server))
    }

    /// Whether the server has been promoted, or replicates from one that has. An errant transaction of a
    /// read-only replica is not among the application's writes.
    fn has_newer_writes(&self) -> bool {
        let mut unknown = self.seen.executed.clone();
        unknown.union(&self.seen.binlog_state);
        unknown.subtract(&self.cluster.stored);
        let has_written = !unknown.of_uuid(self.seen.uuid).is_empty();
        let has_received = |channel: &Channel| {
            let of_upstream = unknown.of_uuid(channel.source_uuid.unwrap_or_default());
            unknown.intersects(&channel.retrieved) || !of_upstream.is_empty()
        };
        // A channel from the promoted server may have delivered nothing that identifies this stream.
        let Some(own) = self.own() else {
            return has_written || self.seen.channels.iter().flatten().any(has_received);
        };
        // Its workers commit out of order, so the missing transactions may only be waiting in its relay log.
        let has_skipped = !own.retrieved.contains_set(self.wait.missing());
        has_written && self.seen.is_writable() || has_skipped && has_received(own)
    }

    /// Whether the replica's own applier is about to get some of the missing transactions.
    fn is_own_channel_working(&self) -> bool {
        let missing = self.wait.missing();
        let Some(own) = self.own().filter(|own| own.applier && !missing.is_empty()) else {
            return false;
        };
        own.retrieved.intersects(missing)
            || own.is_connected && self.cluster.is_upstream_of(&self.seen, own)
    }

    fn replicate(&mut self) -> Result<(), Error> {
        if !self.seen.allows_channels() || !self.seen.release().has_channels() {
            return Err(Problem::OneChannel.of(self.server));
        }
        let nodes = if self.catch_up.nodes.is_empty() {
            self.cluster.nodes.clone()
        } else {
            self.catch_up.nodes.clone()
        };
        let own = self.own().cloned();
        let plans = nodes.iter().map(|node| self.connection(node, own.as_ref()));
        let plans = plans.collect::<Result<Vec<Plan>, Error>>()?;
        if plans.is_empty() {
            return Err(Error::NoNodes);
        }
        if let Some(own) = &own {
            self.make_way(own)?;
        }
        self.undo.extend(remove_temporary().into_iter().rev());
        let began_ms = self.world.now_ms();
        let result = self.follow_any(&plans);
        let is_replica_of_nodes =
            own.is_some_and(|own| self.cluster.is_upstream_of(&self.seen, &own));
        if let Some(id) = self.seen.server_id().filter(|_| !is_replica_of_nodes)
            && self.world.now_ms() - began_ms >= KNOWN_REPLICA_MS_MIN
        {
            self.put_back()?;
            return result.and(self.world.perform(self.server, &Task::ForgetReplica(id)));
        }
        result
    }

    fn follow_any(&mut self, connections: &[Plan]) -> Result<(), Error> {
        for plan in connections.iter().cycle() {
            plan.run(self.world)?;
            if self.follow()? {
                break;
            }
            self.execute(&remove_temporary())?;
        }
        Ok(())
    }

    fn connection(&self, node: &Server, own: Option<&Channel>) -> Result<Plan, Error> {
        let redirect = Redirect {
            server: self.server,
            seen: &self.seen,
            name: CATCH_UP_CHANNEL,
            current: own,
            settings: &self.catch_up.channel,
            upstreams: slice::from_ref(node),
            keeps_ca: false,
            was_source: false,
        };
        let mut plan = Plan::default();
        redirect.connect_briefly(&mut plan)?;
        Ok(plan)
    }

    /// Keeps the replica's own channel from blocking, displacing or repeating the work of another.
    fn make_way(&mut self, own: &Channel) -> Result<(), Error> {
        if self.seen.is_mariadb() {
            let mut ahead = own.retrieved.minus(&self.cluster.stored);
            ahead.subtract(&self.seen.executed);
            if !ahead.is_empty() {
                return Err(Problem::RelayLogAhead.of(self.server));
            }
            return self.stop(own, [own.receiver, own.applier]);
        }
        if own.applier && own.has_unapplied_events {
            self.roll_back_partial_transaction(own)?;
        }
        // A node serves each server UUID only once.
        let is_from_node = self.cluster.is_upstream_of(&self.seen, own);
        self.stop(own, [own.receiver && is_from_node, false])
    }

    fn stop(&mut self, own: &Channel, [receiver, applier]: [bool; 2]) -> Result<(), Error> {
        let threads = match (receiver, applier) {
            (true, true) => Threads::Both,
            (true, false) => Threads::Receiver,
            (false, true) => Threads::Applier,
            (false, false) => return Ok(()),
        };
        self.undo.push(Action::Start(own.name.clone(), threads));
        self.execute(&[Action::Stop(own.name.clone(), threads)])
    }

    /// An applier that has received only a part of a transaction owns its GTID indefinitely. `STOP REPLICA`
    /// would wait a minute for the rest.
    fn roll_back_partial_transaction(&mut self, own: &Channel) -> Result<(), Error> {
        let owned = on(self.world, self.server).value("SELECT @@GLOBAL.gtid_owned")?;
        let partial = self.wait.missing().minus(&own.retrieved);
        let Some(session) = owner(&owned.unwrap_or_default(), &partial) else {
            return Ok(());
        };
        if !self.seen.has(Privilege::Process) {
            return Err(SessionError::privileges(self.server, &["PROCESS"]).into());
        }
        let query = format!("SELECT USER FROM information_schema.processlist WHERE ID = {session}");
        if on(self.world, self.server).value(&query)?.as_deref() != Some("system user") {
            return Ok(());
        }
        let applier = Threads::Applier;
        self.undo.push(Action::Start(own.name.clone(), applier));
        self.execute(&[
            Action::Kill(session),
            Action::Stop(own.name.clone(), applier),
        ])
    }

    /// Waits until the server has everything. Returns false if the node does not serve it.
    fn follow(&mut self) -> Result<bool, Error> {
        let mut connected_ms = self.world.now_ms();
        loop {
            self.pause()?;
            if self.wait.missing().is_empty() {
                return Ok(true);
            }
            let failed = |text: &str| Problem::CatchUpFailed(text.to_owned()).of(self.server);
            let Some(channel) = self.temporary() else {
                return Err(failed("somebody has removed the channel."));
            };
            if !channel.applier {
                let error = channel.applier_error.as_deref();
                return Err(failed(error.unwrap_or("somebody has stopped the channel.")));
            }
            if let Some(error) = channel
                .receiver_error
                .as_ref()
                .filter(|_| channel.is_denied)
            {
                return Err(Problem::NodeLoginRefused(error.clone()).of(self.server));
            }
            let now_ms = self.world.now_ms();
            let is_node = self.cluster.is_upstream_of(&self.seen, channel);
            if channel.is_connected && is_node || channel.retrieved.intersects(self.wait.missing())
            {
                connected_ms = now_ms;
            } else if now_ms - connected_ms >= CONNECT_MS_MAX {
                return Ok(false);
            }
        }
    }

    fn pause(&mut self) -> Result<(), Error> {
        if (self.is_over)() {
            let error = self.temporary().and_then(Channel::error);
            let problem = Problem::StillMissing {
                missing: gtids(self.wait.missing()),
                cause: error.map_or_else(String::new, |error| format!(" Its last error: {error}")),
            };
            return Err(problem.of(self.server));
        }
        self.world.sleep(POLL_MS);
        self.refresh()
    }

    fn refresh(&mut self) -> Result<(), Error> {
        on(self.world, self.server).refresh(&mut self.seen)?;
        self.seen.resolve(&self.cluster.stored);
        self.wait.update(&self.seen.executed, 0);
        Ok(())
    }

    /// Each attempt logs in again if the session was lost.
    fn put_back(&mut self) -> Result<(), Error> {
        let mut failures = 0;
        while let Some(action) = self.undo.last().cloned() {
            match self.undo_one(action) {
                Ok(()) => drop(self.undo.pop()),
                Err(_) if failures + 1 < PUT_BACK_ATTEMPTS => failures += 1,
                Err(error) => {
                    let rest = Vec::from_iter(self.undo.drain(..).rev());
                    let problem = Problem::NotPutBack {
                        cause: format!("{}.", error.to_string().trim_end_matches('.')),
                        statements: statements_of(&rest, self.seen.dialect()).join("; "),
                    };
                    return Err(problem.of(self.server));
                }
            }
        }
        Ok(())
    }

    fn undo_one(&mut self, action: Action) -> Result<(), Error> {
        self.refresh()?;
        if matches!(action, Action::Start(..)) || self.temporary().is_some() {
            self.execute(&[action])?;
        }
        Ok(())
    }

    fn execute(&mut self, actions: &[Action]) -> Result<(), Error> {
        for statement in statements_of(actions, self.seen.dialect()) {
            on(self.world, self.server).execute(&statement)?;
        }
        Ok(())
    }

    fn own(&self) -> Option<&Channel> {
        let channels = self.seen.channels.iter().flatten();
        let own = channels
            .filter(|one| one.name != CATCH_UP_CHANNEL && self.cluster.owns(&self.seen, one));
        own.max_by_key(|channel| (channel.is_connected, channel.is_running()))
    }

    fn temporary(&self) -> Option<&Channel> {
        let mut channels = self.seen.channels.iter().flatten();
        channels.find(|channel| channel.name == CATCH_UP_CHANNEL)
    }
}

fn remove_temporary() -> [Action; 2] {
    let name = || CATCH_UP_CHANNEL.to_owned();
    [Action::Stop(name(), Threads::Both), Action::Remove(name())]
}

/// Returns the session that owns one of these GTIDs. `gtid_owned` has the form
/// `UUID:N#SESSION:N#SESSION,...`.
fn owner(owned: &str, gtids: &GtidSet) -> Option<u64> {
    owned.split(',').find_map(|of_origin| {
        let mut parts = of_origin.trim().split(':');
        let mut origin = parts.next()?.to_owned();
        parts.find_map(|part| {
            let Some((number, session)) = part.split_once('#') else {
                origin = format!("{}:{part}", origin.split(':').next()?);
                return None;
            };
            let gtid: Gtid = format!("{origin}:{number}").parse().ok()?;
            gtids.contains(&gtid).then(|| session.parse().ok())?
        })
    })
}

#[test]
fn owner_is_found_among_other_transactions() {
    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    let owned = format!("{UUID}:3#13:4#14,\n{UUID}:tag:4#15");
    let of = |gtids: &str| owner(&owned, &format!("{UUID}:{gtids}").parse().expect("GTIDs"));
    assert_eq!(
        [of("4-9"), of("tag:4"), of("5")],
        [Some(14), Some(15), None]
    );
}
