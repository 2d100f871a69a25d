//! Plays steps against either kind of server. Visits go through the reconciler's `Conversation`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kingbus_binlog::gtid::{Gtid, Tsid};
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;
use kingbus_log::state::intents::SemiSyncSettings;
use kingbus_mysql::{
    Action, Change, ChangeError, Conversation, Details, FOREVER_MS, Next, Observation,
    StoreAccount, Visit,
};
use kingbus_source::Reply;

use super::sequence::{ADMINISTRATOR, Role, Step, WRITE, account};
use super::view::{self, View};

/// A session ID that no server reaches.
const NO_SESSION: u64 = 1_000_000;

/// A real server or the model. A connection is identified by its session ID.
pub(crate) trait Subject {
    /// Logs in, or returns the error code.
    fn connect(&mut self, user: &str) -> Result<u64, u16>;
    fn send(&mut self, session: u64, sql: &str);
    fn response(&mut self, session: u64, patience: Duration) -> Response;
    fn disconnect(&mut self, session: u64);
    /// Lets what a step has started get as far as it can.
    fn settle(&mut self);
    fn finish_long_write(&mut self);
    fn restart(&mut self);
    /// Shuts the server down cleanly, and returns whether the statement of this session succeeded.
    fn shut_down(&mut self, session: u64) -> bool;
}

pub(crate) enum Response {
    Reply(Reply),
    None,
    Closed,
}

/// The state of a connection's latest statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Succeeded,
    Failed(u16),
    Closed,
}

pub(crate) struct Player<S> {
    pub subject: S,
    version: Version,
    store: StoreAccount,
    clients: BTreeMap<Role, (u64, State)>,
    /// The XA transactions whose application has given up.
    abandoned: BTreeSet<Role>,
    /// The latest observation.
    pub seen: Observation,
    /// The distinct boot values so far.
    boots: Vec<i64>,
}

impl<S: Subject> Player<S> {
    pub(crate) fn new(subject: S, version: Version, store: StoreAccount) -> Player<S> {
        let mut player = Player {
            subject,
            version,
            store,
            clients: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            seen: Observation::default(),
            boots: Vec::new(),
        };
        let view = player.observe(wait::timeout());
        assert!(
            view.contains_key("version"),
            "MySQL {version} cannot be observed: {view:?}"
        );
        player
    }

    /// Returns whether a clean shutdown acknowledges a commit that waits for semi-sync.
    pub(crate) fn shutdown_acknowledges(mut self) -> bool {
        let settings = SemiSyncSettings {
            timeout_ms: FOREVER_MS,
            after_commit: false,
            waits_without_replica: true,
        };
        self.take(
            &Step::Change(vec![Action::EnableSemiSync(settings)]),
            Duration::from_secs(60),
        );
        let session = self.subject.connect("app").expect("a login");
        self.subject.send(session, WRITE);
        self.subject.shut_down(session)
    }

    /// Executes a step, and returns its immediate results. A statement may take `patience`.
    pub(crate) fn take(&mut self, step: &Step, patience: Duration) -> View {
        let mut view = View::new();
        let (boot, dialect) = (self.seen.boot, self.seen.dialect());
        let change = |actions: &[Action]| Change {
            boot,
            dialect,
            actions: actions.to_vec(),
            needs_lock: true,
        };
        let visit = match step {
            Step::Change(actions) => Some((None, change(actions))),
            Step::ChangeWithout(revoked, actions) => Some((Some(*revoked), change(actions))),
            Step::Commit(gno) => {
                let gtid = Gtid {
                    tsid: Tsid::untagged(self.seen.uuid),
                    gno: self.seen.executed.count() + gno,
                };
                Some((None, change(&[Action::Commit(gtid)])))
            }
            Step::StaleFence => Some((
                None,
                Change {
                    boot: self.boots[0],
                    ..change(&[Action::Fence])
                },
            )),
            Step::Kill(role, revoked) => {
                let session = self
                    .clients
                    .get(role)
                    .map_or(NO_SESSION, |(session, _)| *session);
                Some((*revoked, change(&[Action::Kill(session)])))
            }
            Step::KillHolder => {
                let kill = Action::Kill(self.seen.lock_holder.unwrap_or(NO_SESSION));
                Some((
                    None,
                    Change {
                        needs_lock: false,
                        ..change(&[kill])
                    },
                ))
            }
            Step::Send(role, sql) => {
                if let Err(code) = self.send(*role, sql) {
                    view::set(&mut view, "login", code);
                }
                None
            }
            Step::FinishLongWrite => {
                self.subject.finish_long_write();
                None
            }
            Step::Restart => {
                self.subject.restart();
                self.clients.clear();
                None
            }
        };
        if let Some((revoked, change)) = visit
            && let Some(seen) = self.visit(revoked, Some(change), patience, &mut view)
        {
            view::add_settings(&mut view, &seen, self.version);
        }
        self.subject.settle();
        view
    }

    /// Returns the state of the server and of the clients.
    pub(crate) fn observe(&mut self, patience: Duration) -> View {
        let mut view = View::new();
        if let Some(seen) = self.visit(None, None, patience, &mut view) {
            if !self.boots.contains(&seen.boot) {
                self.boots.push(seen.boot);
            }
            view::set(&mut view, "boot", self.boots.len() - 1);
            view::add_settings(&mut view, &seen, self.version);
            view::add_activity(&mut view, &seen, |id| {
                let client = self.clients.iter().find(|(_, (session, _))| *session == id);
                client.map_or("other".to_owned(), |(role, _)| format!("{role:?}"))
            });
            self.seen = seen;
        }
        for (role, (session, state)) in &mut self.clients {
            *state = match self.subject.response(*session, Duration::ZERO) {
                Response::Reply(Reply::Error { code, .. }) => State::Failed(code),
                Response::Reply(Reply::Done | Reply::Rows { .. }) => State::Succeeded,
                Response::None => *state,
                Response::Closed => State::Closed,
            };
            view::set(&mut view, &format!("client {role:?}"), format!("{state:?}"));
        }
        view
    }

    fn send(&mut self, role: Role, sql: &str) -> Result<(), u16> {
        // Like the simulation's applications, which never send the statements of XA out of order.
        let may_continue = matches!(self.clients.get(&role), Some((_, State::Succeeded)));
        if matches!(role, Role::Xa(_)) && !may_continue && !sql.starts_with("XA START") {
            self.abandoned.insert(role);
        }
        if self.abandoned.contains(&role) {
            return Ok(());
        }
        let session = match self.clients.get(&role) {
            Some((_, State::Waiting)) => return Ok(()),
            Some((session, State::Succeeded | State::Failed(_))) => *session,
            Some((_, State::Closed)) | None if role == Role::Holder => {
                self.subject.connect(&account(None))?
            }
            Some((_, State::Closed)) | None if role == Role::Administrator => {
                self.subject.connect(ADMINISTRATOR)?
            }
            Some((_, State::Closed)) | None => self.subject.connect("app")?,
        };
        self.clients.insert(role, (session, State::Waiting));
        self.subject.send(session, sql);
        Ok(())
    }

    /// Runs a visit, and adds its errors to `view`.
    fn visit(
        &mut self,
        revoked: Option<&str>,
        change: Option<Change>,
        patience: Duration,
        view: &mut View,
    ) -> Option<Observation> {
        let visit = Visit {
            change,
            details: Details {
                liveness: false,
                tables: Some(kingbus_mysql::Slice::default()),
                events: true,
                sessions: true,
                misdated: true,
                follows_upgrade: true,
                transactions: true,
                commit_lock: true,
                backup_lock: true,
            },
        };
        let mut conversation = Conversation::new(&visit, &self.store);
        let login = self.subject.connect(&account(revoked));
        let session = login
            .inspect_err(|code| view::set(view, "login", code))
            .ok()?;
        let result = loop {
            match conversation.advance() {
                Next::AwaitPermit => conversation.permit(true),
                Next::Done(result) => break Some(result),
                Next::Query(sql) => {
                    self.subject.send(session, &sql);
                    // Without session IDs and ports.
                    let statement = sql.replace(|c: char| c.is_ascii_digit(), "");
                    match self.subject.response(session, patience) {
                        Response::Reply(reply) => {
                            if let Reply::Error { code, .. } = &reply {
                                view::set(view, &format!("error of {statement:.60}"), code);
                            }
                            conversation.receive(reply);
                            continue;
                        }
                        Response::None => view::set(view, "hangs at", statement),
                        Response::Closed => view::set(view, "closed at", statement),
                    }
                    break None;
                }
            }
        };
        self.subject.disconnect(session);
        let result = result?;
        match result.error {
            Some(ChangeError::Skipped) => view::set(view, "error", "skipped"),
            Some(ChangeError::Rejected { code, .. }) => view::set(view, "error", code),
            None => {}
        }
        result
            .observed
            .inspect_err(|_| view::set(view, "observed", false))
            .ok()
    }
}
