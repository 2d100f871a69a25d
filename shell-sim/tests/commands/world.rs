//! Performs a command's I/O on the fleet, and injects the faults.

use std::collections::BTreeMap;

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_log::state::failover_state::Server as Address;
use kingbus_mysql::{Io, SessionError};
use kingbus_provision::{Cluster, Error, Task, Tools, World};
use kingbus_sim::models::server::SessionId;
use kingbus_sim::rng::Rng;
use kingbus_source::{Release, Reply};

use super::fleet::{Fleet, TARGET, server_at};
use super::{FAULTY_ATTEMPTS, flip};

/// No statement of a command should wait this long.
const STATEMENT_MS_MAX: u64 = 60_000;

/// Most calls only read. A fault next to a change is this many times as likely.
const CHANGE_WEIGHT: u64 = 25;

pub(super) struct ModelWorld {
    pub(super) fleet: Fleet,
    pub(super) rng: Rng,
    pub(super) has_restarts: bool,
    pub(super) has_failovers: bool,
    /// The statement that starts each session.
    setup: &'static str,
    sessions: BTreeMap<usize, SessionId>,
    /// The chance of a fault next to a change, in parts per million.
    fault_ppm: u64,
    /// The same for a write to the source. Only without writes can a stopped replica be promoted.
    write_ppm: u64,
    /// Whether the application also tries to write to the target.
    has_stray_writes: bool,
    /// A dump that is loaded before the first statement with this start.
    pending_load: Option<(&'static str, String)>,
    unsaved_at_last_read: GtidSet,
    follows_change: bool,
    /// The command's process has been killed, so that not even its cleanup runs.
    is_killed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Restart(usize),
    LostRequest,
    LostReply,
    Failover,
    Kill,
}

pub(super) fn lost() -> SessionError {
    SessionError::Lost("the connection was lost".to_owned())
}

impl ModelWorld {
    pub(super) fn new(fleet: Fleet, rng: &mut Rng, setup: &'static str) -> ModelWorld {
        ModelWorld {
            fleet,
            rng: rng.fork(),
            has_restarts: true,
            has_failovers: true,
            setup,
            pending_load: None,
            unsaved_at_last_read: GtidSet::new(),
            sessions: BTreeMap::new(),
            fault_ppm: 0,
            write_ppm: 0,
            has_stray_writes: false,
            follows_change: false,
            is_killed: false,
        }
    }

    /// Starts the command's process. Attempts are counted from 0.
    pub(super) fn start(&mut self, attempt: u32) {
        self.disconnect();
        self.is_killed = false;
        self.pending_load = None;
        self.fleet.note(format!("-- attempt {attempt}"));
        self.write_ppm = *self.rng.pick(&[0, 200_000, 200_000]);
        if attempt < FAULTY_ATTEMPTS {
            self.fault_ppm = *self.rng.pick(&[10_000, 30_000, 80_000]);
            self.has_stray_writes = flip(&mut self.rng);
            self.fleet.pass(self.rng.below(4_000));
        } else {
            self.stop_faults();
        }
    }

    pub(super) fn stop_faults(&mut self) {
        self.is_killed = false;
        self.fault_ppm = 0;
        self.has_stray_writes = false;
        self.fleet.settle();
    }

    pub(super) fn disconnect(&mut self) {
        for (server, session) in std::mem::take(&mut self.sessions) {
            self.fleet.servers[server].disconnect(session);
        }
    }

    /// Starts a phase of a restore, which has a connection of its own.
    pub(super) fn phase(&mut self) -> &mut ModelWorld {
        self.disconnect();
        self
    }

    pub(super) fn load_before(&mut self, statement: &'static str, dump: String) {
        self.pending_load = Some((statement, dump));
    }

    /// Returns the target's own writes since the command last read its GTIDs. No command can know of them.
    pub(super) fn writes_after_last_read(&self) -> GtidSet {
        self.fleet.unsaved.minus(&self.unsaved_at_last_read)
    }

    /// Lets time pass before a call. Fails if the call is not made, and returns whether its reply arrives.
    pub(super) fn before_call(&mut self, is_change: bool) -> Result<bool, SessionError> {
        if self.is_killed {
            return Err(lost());
        }
        let is_near_change = is_change | std::mem::replace(&mut self.follows_change, is_change);
        let divisor = if is_near_change { 1 } else { CHANGE_WEIGHT };
        self.fleet.pass(self.rng.below(10));
        if self.rng.chance(self.write_ppm / divisor) {
            self.fleet.write(self.fleet.source);
        }
        if self.has_stray_writes && self.rng.chance(100_000 / divisor) {
            self.fleet.write(TARGET);
        }
        if !self.rng.chance(self.fault_ppm / divisor) {
            return Ok(true);
        }
        match self.inject() {
            Fault::Restart(_) | Fault::Failover => Ok(true),
            Fault::LostReply => Ok(false),
            Fault::LostRequest | Fault::Kill => Err(lost()),
        }
    }

    /// Executes a statement in a session of its own or of the command.
    pub(super) fn execute(
        &mut self,
        server: usize,
        session: SessionId,
        sql: &str,
    ) -> Result<Reply, SessionError> {
        let reads = ["SELECT", "SHOW", "SET SESSION", "XA RECOVER"];
        let is_change = !reads.iter().any(|start| sql.starts_with(start));
        let has_reply = self.before_call(is_change)?;
        if !self.fleet.servers[server].is_connected(session) {
            return Err(lost());
        }
        if server == TARGET && sql.starts_with("SELECT @@GLOBAL.gtid_") {
            self.unsaved_at_last_read = self.fleet.unsaved.clone();
        }
        if is_change {
            self.fleet.note(format!("db{}: {sql:.90}", server + 1));
        }
        let reply = self.fleet.servers[server].execute(session, sql);
        let mut reply = reply.expect("the model implements the statement");
        let began_ms = self.fleet.now_ms;
        while reply.is_none() && self.fleet.servers[server].is_connected(session) {
            assert!(
                self.fleet.now_ms < began_ms + STATEMENT_MS_MAX,
                "`{sql}` hangs"
            );
            self.fleet.pass(50);
            reply = self.fleet.servers[server].reply(session);
        }
        // The model does not wait in this function.
        if sql.contains("_POS_WAIT(") {
            self.fleet.pass(1_000);
        }
        reply.filter(|_| has_reply).ok_or_else(lost)
    }

    pub(super) fn log_in(&mut self, server: usize, setup: &str) -> Result<SessionId, SessionError> {
        let mysql = &mut self.fleet.servers[server];
        if !mysql.is_up() || self.is_killed {
            return Err(lost());
        }
        let session = mysql.connect("root", "").expect("a login");
        assert_eq!(mysql.execute(session, setup), Ok(Some(Reply::Done)));
        Ok(session)
    }

    fn inject(&mut self) -> Fault {
        let other = self.rng.below(3) as usize;
        let fault = *self.rng.pick(&[
            Fault::Restart(TARGET),
            Fault::Restart(other),
            Fault::LostRequest,
            Fault::LostReply,
            Fault::Failover,
            Fault::Failover,
            Fault::Kill,
        ]);
        self.fleet.note(format!("fault: {fault:?}"));
        match fault {
            Fault::Restart(server) if self.has_restarts => {
                self.fleet.crash(server, self.rng.below(2_000))
            }
            Fault::Failover if self.has_failovers => {
                self.fleet.write(self.fleet.source);
                self.fleet.fail_over();
            }
            Fault::Kill => {
                self.is_killed = true;
                self.disconnect();
            }
            Fault::Restart(_) | Fault::Failover | Fault::LostRequest | Fault::LostReply => {}
        }
        // The command may be slow, and see only the outcome.
        if flip(&mut self.rng) {
            self.fleet.pass(3_000);
        }
        fault
    }

    /// Makes a request to the cluster.
    pub(super) fn request<T>(
        &mut self,
        is_change: bool,
        request: impl FnOnce(&mut Fleet) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let has_reply = self.before_call(is_change)?;
        let response = request(&mut self.fleet);
        if has_reply {
            response
        } else {
            Err(lost().into())
        }
    }
}

impl Io for ModelWorld {
    fn query(&mut self, address: &Address, statement: &str) -> Result<Reply, SessionError> {
        let server = server_at(&address.host).ok_or_else(lost)?;
        if let Some((_, dump)) = self
            .pending_load
            .take_if(|(start, _)| statement.starts_with(*start))
        {
            self.load(&dump, None)?;
        }
        let session = match self.sessions.get(&server) {
            Some(session) => *session,
            None => self.log_in(server, self.setup)?,
        };
        self.sessions.insert(server, session);
        let reply = self.execute(server, session, statement);
        if reply.is_err() {
            self.sessions.remove(&server);
            self.fleet.servers[server].disconnect(session);
        }
        reply
    }

    fn now_ms(&self) -> u64 {
        self.fleet.now_ms
    }

    fn sleep(&mut self, ms: u64) {
        if !self.is_killed {
            self.fleet.pass(ms);
        }
    }

    fn progress(&mut self, _: &str) {}
}

impl World for ModelWorld {
    fn query_long(&mut self, server: &Address, statement: &str, _: &str) -> Result<Reply, Error> {
        let reply = self.clone_instance(server, statement);
        if let Some(session) = self.sessions.remove(&TARGET) {
            self.fleet.servers[TARGET].disconnect(session);
        }
        Ok(reply?)
    }

    fn is_denied(&mut self, _: &Address) -> bool {
        false
    }

    fn cluster(&mut self) -> Result<Cluster, Error> {
        self.request(false, |fleet| Ok(fleet.status()))
    }

    fn archived(&mut self) -> Result<GtidSet, Error> {
        self.request(false, |_| Ok(GtidSet::new()))
    }

    fn server_id_of(&mut self, gtid: Gtid) -> Result<Option<u32>, Error> {
        self.request(false, |fleet| {
            let mut servers = fleet.servers.iter();
            let origin = servers.find(|server| server.uuid() == gtid.tsid.uuid);
            Ok(origin.map(|server| server.options.id.into()))
        })
    }

    fn tools(&mut self, _: Flavor) -> Result<Tools, Error> {
        Ok(Tools {
            dump: "mysqldump".to_owned(),
            client: "mysql".to_owned(),
            release: Release::of(self.fleet.servers[TARGET].options.version.text()),
        })
    }

    fn perform(&mut self, address: &Address, task: &Task) -> Result<(), Error> {
        let server = server_at(&address.host).expect("it is a model server");
        match task {
            Task::Maintenance(is_on) => self.request(true, |fleet| {
                if *is_on && server == fleet.source {
                    return Err(Error::Io("it is the source".to_owned()));
                }
                fleet.candidates.insert(server, *is_on);
                Ok(())
            }),
            Task::AddCandidate => self.request(true, |fleet| {
                fleet.candidates.entry(server).or_insert(false);
                Ok(())
            }),
            Task::ForgetDifferences(_) | Task::ForgetReplica(_) | Task::TryTools(_) => {
                self.request(false, |_| Ok(()))
            }
            Task::Save(salvage) => self.save(salvage),
            Task::Load(dump) => {
                let donor = server_at(&dump.donor.host).expect("it is a model server");
                let (text, position) = self.dump(donor)?;
                Ok(self.load(&text, Some(&position))?)
            }
        }
    }

    fn announce(&mut self, step: &str) {
        self.fleet.note(step);
    }
}
