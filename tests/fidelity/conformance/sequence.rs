//! Generates sequences: fixed episodes in a random order, with random steps between and within them.

use kingbus_harness::mysqld::Version;
use kingbus_log::state::intents::{Persisted, SemiSyncSettings};
use kingbus_mysql::{Action, Threads};
use kingbus_sim::rng::Rng;

/// The seed whose episodes are not interrupted, so that each reaches its purpose.
pub(crate) const GATE_SEED: u64 = 0;

/// A semi-sync timeout that no sequence reaches.
const FOREVER_MS: u64 = 86_400_000;

/// The privileges of which an account can lack one, by their names in MySQL 8.
pub(crate) const REVOCABLE: [&str; 6] = [
    "REPLICATION CLIENT",
    "RELOAD",
    "PROCESS",
    "REPLICATION_SLAVE_ADMIN",
    "SYSTEM_VARIABLES_ADMIN",
    "CONNECTION_ADMIN",
];

/// A connection that stays open between steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// An application with short writes and transactions.
    App,
    /// An application with long writes.
    Writer,
    /// An application with one XA transaction, which has this ID.
    Xa(char),
    /// A session that a deposed leader has left behind.
    Holder,
    /// An account with all privileges, such as that of a backup.
    Administrator,
}

pub(crate) const ADMINISTRATOR: &str = "administrator";

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// A visit with these actions.
    Change(Vec<Action>),
    /// The same with an account from which this privilege was revoked.
    ChangeWithout(&'static str, Vec<Action>),
    /// A visit that commits the GTID this far after the last one.
    Commit(u64),
    /// A fence that was planned before the latest restart.
    StaleFence,
    /// A visit that kills an application's session, with an account that may lack a privilege.
    Kill(Role, Option<&'static str>),
    /// A visit that kills the session that holds the reconciler's lock.
    KillHolder,
    /// A statement on a connection, which is opened if necessary. Does nothing while the previous one waits.
    Send(Role, &'static str),
    FinishLongWrite,
    /// Kills the server and starts it.
    Restart,
}

pub(crate) const WRITE: &str = "INSERT INTO d.t VALUES (NULL)";

/// A write that runs until [`Step::FinishLongWrite`].
pub(crate) const LONG_WRITE: &str =
    "INSERT INTO d.t VALUES (GET_LOCK('gate', 3600) + RELEASE_LOCK('gate'))";

const TAKE_LOCK: &str = "SELECT GET_LOCK('kingbus_failover', 0)";

/// Returns the name of the account that has every privilege except `revoked`.
pub(crate) fn account(revoked: Option<&str>) -> String {
    revoked.map_or("kingbus".to_owned(), |name| {
        format!("no_{}", name.to_lowercase().replace(' ', "_"))
    })
}

/// Returns the privileges of that account. In MySQL 5.7, `SUPER` stands for the dynamic ones.
pub(crate) fn privileges(version: Version, revoked: Option<&'static str>) -> Vec<&'static str> {
    let name = |name: &'static str| match version == Version::V5_7 && name.ends_with("_ADMIN") {
        true => "SUPER",
        false => name,
    };
    let all = ["REPLICATION SLAVE", "EVENT"]
        .into_iter()
        .chain(REVOCABLE)
        .map(name);
    let mut all: Vec<_> = all.filter(|one| Some(*one) != revoked.map(name)).collect();
    all.dedup();
    all
}

/// Returns the revoked privilege of each account.
pub(crate) fn accounts() -> impl Iterator<Item = Option<&'static str>> {
    [None].into_iter().chain(REVOCABLE.map(Some))
}

pub(crate) fn sequence(seed: u64) -> Vec<Step> {
    let rng = &mut Rng::new(seed, "conformance", 0);
    let mut episodes = episodes(rng);
    let mut steps = Vec::new();
    while !episodes.is_empty() {
        steps.push(Step::Change(vec![
            Action::DisableSemiSync { persist: false },
            Action::SetOffline(false),
            Action::Unfence,
        ]));
        for step in episodes.swap_remove(rng.below(episodes.len() as u64) as usize) {
            steps.push(step);
            while seed != GATE_SEED && rng.chance(300_000) {
                steps.push(random_step(rng));
            }
        }
        steps.push(Step::Change(vec![random_action(rng), random_action(rng)]));
    }
    steps
}

fn episodes(rng: &mut Rng) -> Vec<Vec<Step>> {
    use Action::*;
    use Step::{Change, ChangeWithout, Send};
    let name = channel(rng);
    let connect = || vec![Connect(name.clone()), Start(name.clone(), Threads::Both)];
    let redirect = |keeps_account| Redirect {
        channel: name.clone(),
        keeps_account,
    };
    let remove = || vec![Stop(name.clone(), Threads::Both), Remove(name.clone())];
    let fence = || vec![Fence, Persist(Persisted::both(true))];
    let semi_sync = EnableSemiSync(SemiSyncSettings {
        timeout_ms: FOREVER_MS,
        after_commit: rng.chance(300_000),
        waits_without_replica: true,
    });
    let semi_sync_again = semi_sync.clone();
    vec![
        // An idle transaction does not block the fence, and cannot commit after it.
        vec![
            Send(Role::App, "BEGIN"),
            Send(Role::App, WRITE),
            Change(fence()),
            Send(Role::App, "COMMIT"),
            Change(vec![Unfence, Persist(Persisted::both(false))]),
            Send(Role::App, WRITE),
        ],
        // The life of a channel, with statements that its state does not allow.
        vec![
            Change(remove()),
            Change(vec![Start(name.clone(), Threads::Both)]),
            Change(connect()),
            Change(vec![
                Stop(name.clone(), Threads::Receiver),
                Remove(name.clone()),
            ]),
            Change(connect()),
            Change(vec![
                redirect(false),
                Start(name.clone(), Threads::Receiver),
                redirect(true),
            ]),
            Change(vec![
                Stop(name.clone(), Threads::Applier),
                Connect(name.clone()),
            ]),
            Change(remove()),
        ],
        // A second session holds the lock.
        vec![
            Send(Role::Holder, TAKE_LOCK),
            Change(fence()),
            Step::KillHolder,
            Step::KillHolder,
            Change(fence()),
        ],
        // A running write blocks the fence.
        vec![
            Send(Role::Writer, LONG_WRITE),
            Change(fence()),
            Step::Kill(Role::Writer, Some("CONNECTION_ADMIN")),
            Step::FinishLongWrite,
            Send(Role::Writer, LONG_WRITE),
            Step::Kill(Role::Writer, None),
            Change(fence()),
        ],
        // The eviction of a former source on which a commit waits for semi-sync.
        vec![
            Change(vec![semi_sync.clone()]),
            Send(Role::App, WRITE),
            Change(vec![SetOffline(true)]),
            Step::Kill(Role::App, None),
            Change(fence()),
            Send(Role::App, WRITE),
            Change(vec![DisableSemiSync { persist: false }, Fence]),
        ],
        // A crash keeps the persisted variables, the channels, and a commit that was waiting.
        vec![
            Change(connect()),
            Change(vec![Persist(Persisted::both(true)), Unfence, semi_sync]),
            Send(Role::App, WRITE),
            Step::Restart,
            Step::StaleFence,
            Change(vec![
                Repersist("rpl_semi_sync_source_timeout"),
                Unpersist("read_only"),
            ]),
            Change(remove()),
        ],
        // Both phases of XA pass the fence.
        vec![
            Send(Role::Xa('x'), "XA START 'x'"),
            Send(Role::Xa('x'), WRITE),
            Send(Role::Xa('x'), "XA END 'x'"),
            Change(fence()),
            Send(Role::Xa('x'), "XA PREPARE 'x'"),
            Send(Role::Xa('x'), "XA COMMIT 'x'"),
        ],
        // `XA PREPARE` waits for semi-sync except on MySQL 5.7, and its transaction is prepared meanwhile.
        vec![
            Change(vec![EnableSemiSync(SemiSyncSettings {
                timeout_ms: FOREVER_MS,
                after_commit: true,
                waits_without_replica: true,
            })]),
            Send(Role::Xa('y'), "XA START 'y'"),
            Send(Role::Xa('y'), WRITE),
            Send(Role::Xa('y'), "XA END 'y'"),
            Change(fence()),
            Send(Role::Xa('y'), "XA PREPARE 'y'"),
            Change(vec![DisableSemiSync { persist: false }]),
            Send(Role::Xa('y'), "XA COMMIT 'y'"),
        ],
        // The locks of a backup, whose session only MySQL 5.7 lets kingbus kill.
        vec![
            Change(connect()),
            Send(Role::Administrator, "LOCK INSTANCE FOR BACKUP"),
            Change(vec![Stop(name.clone(), Threads::Both)]),
            Send(Role::Administrator, "UNLOCK INSTANCE"),
            Change(vec![
                Stop(name.clone(), Threads::Both),
                ClearTls {
                    channel: name.clone(),
                    keeps_certificate: false,
                },
                Remove(name.clone()),
            ]),
            Send(Role::Administrator, "FLUSH TABLES WITH READ LOCK"),
            Step::Commit(1),
            Step::Kill(Role::Administrator, None),
            Send(Role::Administrator, "UNLOCK TABLES"),
            Step::Commit(0),
        ],
        // The proof of a promotion waits for semi-sync, and keeps the reconciler's lock meanwhile.
        vec![
            Change(vec![semi_sync_again, SetAcknowledgements(2)]),
            Step::Commit(1),
            Step::KillHolder,
            Step::Restart,
            Change(vec![SetAcknowledgements(1)]),
        ],
        vec![
            ChangeWithout("REPLICATION CLIENT", vec![RotateBinlog]),
            ChangeWithout("PROCESS", vec![Persist(Persisted::default())]),
            ChangeWithout("REPLICATION_SLAVE_ADMIN", connect()),
            ChangeWithout("RELOAD", vec![Remove(name.clone())]),
            ChangeWithout("SYSTEM_VARIABLES_ADMIN", fence()),
            ChangeWithout("CONNECTION_ADMIN", vec![SetOffline(true)]),
            ChangeWithout("CONNECTION_ADMIN", vec![SetOffline(false)]),
        ],
    ]
}

fn random_step(rng: &mut Rng) -> Step {
    match rng.weighted(&[24, 8, 8, 2, 2, 3, 1, 4, 1]) {
        0 => Step::Change(vec![random_action(rng)]),
        1 => Step::ChangeWithout(rng.pick::<&str>(&REVOCABLE), vec![random_action(rng)]),
        2 => Step::Send(Role::App, rng.pick::<&str>(&[WRITE, WRITE, "COMMIT"])),
        3 => Step::Send(Role::Writer, LONG_WRITE),
        4 => Step::FinishLongWrite,
        5 => Step::Kill(
            *rng.pick(&[Role::App, Role::Writer, Role::Xa('x'), Role::Xa('y')]),
            None,
        ),
        6 => Step::Send(Role::Holder, TAKE_LOCK),
        7 => Step::KillHolder,
        _ => Step::Restart,
    }
}

fn random_action(rng: &mut Rng) -> Action {
    let threads = *rng.pick(&[Threads::Both, Threads::Receiver, Threads::Applier]);
    let mut persisted = || *rng.pick(&[None, Some(false), Some(true)]);
    let persisted = Persisted {
        read_only: persisted(),
        super_read_only: persisted(),
    };
    let is_on = rng.chance(500_000);
    match rng.below(11) {
        0 => Action::Fence,
        1 => Action::Unfence,
        2 => Action::Persist(persisted),
        3 => Action::SetOffline(is_on),
        4 => Action::EnableSemiSync(SemiSyncSettings {
            timeout_ms: *rng.pick(&[100, FOREVER_MS, FOREVER_MS]),
            after_commit: is_on,
            waits_without_replica: rng.chance(700_000),
        }),
        5 => Action::DisableSemiSync { persist: is_on },
        // The reconciler starts only a channel that it has seen. What the applier of an unconfigured
        // default channel does depends on earlier statements, and the model does not follow that.
        6 if threads == Threads::Applier => Action::Start("kingbus".to_owned(), threads),
        6 => Action::Start(channel(rng), threads),
        7 => Action::Stop(channel(rng), threads),
        8 => Action::Connect(channel(rng)),
        9 => Action::Remove(channel(rng)),
        _ => Action::RotateBinlog,
    }
}

fn channel(rng: &mut Rng) -> String {
    (*rng.pick(&["", "kingbus"])).to_owned()
}
