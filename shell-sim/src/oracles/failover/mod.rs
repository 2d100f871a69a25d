//! Checks the guarantees of failover against the model servers and the applications. The log says what a
//! node has decided, and is never evidence that the decision was right.

/// Returns a violation of the file's `ORACLE` unless a condition holds.
macro_rules! require {
    ($condition:expr, $text:literal) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::oracles::Violation::new(ORACLE, format!($text)));
        }
    };
}

pub(crate) mod blockers_hold;
pub(crate) mod events_follow_the_source;
pub(crate) mod failover_converges;
pub(crate) mod hooks_are_steps;
pub(crate) mod mistakes_do_no_harm;
pub(crate) mod no_errant_transaction_spreads;
pub(crate) mod no_side_effects;
pub(crate) mod no_write_is_lost;
pub(crate) mod one_server_is_writable;
pub(crate) mod only_our_channel_changes;
pub(crate) mod outcome_is_proved;
pub(crate) mod records_are_true;
pub(crate) mod statements_are_known;
pub(crate) mod steps_are_in_order;
pub(crate) mod summaries_are_true;
pub(crate) mod tasks_are_current;
pub(crate) mod write_stalls_are_short;

use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::intents::{Intents, SemiSyncSettings};
use kingbus_mysql::FOREVER_MS;

use crate::engine::{Channel, Env, node_id, node_index};
use crate::models::fleet::{Host, Quirk, ServerId, TICK_MS};
use crate::workloads::failover::SERVERS;

/// A change of a server is noticed within this time, which is one check that hangs.
pub(crate) const NOTICE_MS: u64 = 6_000;

type PerServer<T> = [T; SERVERS.max as usize];

/// What several oracles need to know.
#[derive(Default)]
pub(crate) struct Facts {
    /// The configured source and the intents, as committed.
    pub source: ServerId,
    pub intents: Intents,
    /// What the source had executed when it was configured.
    pub chosen_with: GtidSet,
    /// Whether kingbus claimed the semi-sync fence for each server when it last replaced it.
    pub claimed_semi_sync: PerServer<bool>,
    pub tenure: Tenure,
    /// When the last fault that has started so far ends.
    pub disturbed_us: u64,
    /// When a machine last had a delay that its process cannot detect.
    delayed_us: u64,
    leader: Option<usize>,
    contacts: PerServer<Contact>,
}

/// What has happened since the primary became the primary.
#[derive(Default)]
pub(crate) struct Tenure {
    pub since_us: u64,
    /// When it was last made writable, and when it last acknowledged a write.
    pub unfenced_us: u64,
    pub written_us: u64,
    pub has_restarted: bool,
    /// Whether the operator has accepted the loss of its writes.
    pub is_forced: bool,
    pub was_switchover_requested: bool,
    /// Whether its disk was full at the end of its latest promotion, whose stages time out.
    is_unfinished: bool,
    /// Whether kingbus lacked privileges on it right after it was made writable, even before a restart.
    was_unprivileged: bool,
    inherited: GtidSet,
}

/// What the cluster can know about a server.
#[derive(Default)]
struct Contact {
    /// Whether there is a leader, and no voter on its side reaches the server.
    is_unreachable: bool,
    /// Whether that was so since it last delivered a transaction, and whether its disk was full.
    was_unreachable: bool,
    was_full: bool,
    /// For how long the leader has been able to get an answer from it.
    answering_ms: u64,
    /// When kingbus last lacked the required privileges.
    unprivileged_us: Option<u64>,
}

impl Facts {
    pub(crate) fn tick(&mut self, env: &Env<'_>) {
        self.leader = leader(env);
        if self.intents.promotion.is_some() {
            self.tenure.is_unfinished = env.servers[self.source].mysql.is_disk_full;
        }
        let is_recent =
            self.tenure.unfenced_us > 0 && env.now_us < self.tenure.unfenced_us + NOTICE_MS * 1_000;
        self.tenure.was_unprivileged |=
            is_recent && !env.servers[env.servers.primary].is_privileged();
        let mut machines = env.machines.iter();
        if machines.any(|machine| machine.stopped > 0 || !machine.held.is_empty()) {
            self.delayed_us = env.now_us;
        }
        let is_impaired = |node| env.takes_part(node) && !env.is_healthy(node);
        if !env.timeline.is_healed() && (env.is_lossy() || env.nodes.indexes().any(is_impaired)) {
            self.disturbed_us = self.disturbed_us.max(env.now_us);
        }
        for (server, contact) in env.servers.ids().zip(&mut self.contacts) {
            let host = &env.servers[server];
            let greets = host.mysql.is_up() && !host.mysql.blocks_logins();
            let reaches = |node| greets && is_watching(env, node, server);
            let mut voters = env.oracles.members.last().voters().map(node_index);
            contact.is_unreachable = self.leader.is_some_and(|leader| {
                !reaches(leader) && !voters.any(|node| reaches(node) && is_heard(env, leader, node))
            });
            contact.was_unreachable |= contact.is_unreachable;
            contact.was_full |= host.mysql.is_disk_full;
            count_while(&mut contact.answering_ms, self.leader.is_some_and(reaches));
            if !host.is_privileged() {
                contact.unprivileged_us = Some(env.now_us);
            }
        }
    }

    /// The cluster has stored a transaction from the source.
    pub(crate) fn delivered(&mut self) {
        let contact = &mut self.contacts[self.source.0];
        contact.was_unreachable = contact.is_unreachable;
        contact.was_full = false;
    }

    pub(crate) fn promoted(&mut self, env: &Env<'_>) {
        self.contacts[env.servers.primary.0].was_unreachable = false;
        // A server that restarts writable commits before the cluster adopts it.
        let mysql = &env.servers[env.servers.primary].mysql;
        let own = mysql
            .executed()
            .minus(&self.chosen_with)
            .of_uuid(mysql.uuid());
        self.tenure = Tenure {
            since_us: env.now_us,
            inherited: mysql.executed().minus(&own),
            ..Tenure::default()
        };
    }

    fn is_noticed(&self, server: ServerId) -> bool {
        self.contacts[server.0].answering_ms > NOTICE_MS
    }

    /// Whether kingbus has lacked privileges on the primary since that was last made writable.
    fn excuses_missing_privileges(&self, env: &mut Env<'_>) -> bool {
        let lacked_us = self.contacts[env.servers.primary.0].unprivileged_us;
        let has_lacked = !env.servers[env.servers.primary].is_privileged()
            || lacked_us.is_some_and(|us| us + NOTICE_MS * 1_000 > self.tenure.unfenced_us);
        env.probes.hit_if(has_lacked, "excused_missing_privileges");
        has_lacked
    }
}

/// Returns the latest leader, if it is connected to a quorum.
pub(crate) fn leader(env: &Env<'_>) -> Option<usize> {
    let members = &env.oracles.members;
    // A sole voter becomes leader without sending any message.
    let is_latest = |node| env.is_leader(node) || members.is_alone(node);
    let leads = |node: &usize| env.nodes[*node].reported.leads && is_latest(*node);
    let leader = env.nodes.indexes().find(leads)?;
    let side = env
        .nodes
        .indexes()
        .filter(|node| is_connected(env, leader, *node));
    let has_quorum = members.last().is_quorum(&Vec::from_iter(side.map(node_id)));
    has_quorum.then_some(leader)
}

fn is_connected(env: &Env<'_>, a: usize, b: usize) -> bool {
    env.is_awake(a) && env.is_awake(b) && !env.is_cut(a, b) && !env.is_cut(b, a)
}

/// Whether a voter's answer is sure to reach the leader.
fn is_heard(env: &Env<'_>, leader: usize, voter: usize) -> bool {
    let is_held = [leader, voter].map(|node| env.machine(node).blocks(Channel::Peer));
    is_connected(env, leader, voter)
        && env.is_healthy(voter)
        && is_held == [false; 2]
        && (!env.is_lossy() || env.timeline.is_healed())
}

/// Whether a node would get an answer from a server's host.
fn is_watching(env: &Env<'_>, node: usize, server: ServerId) -> bool {
    let machine = env.machine(node);
    let channels = [Channel::Local, Channel::ToSource, Channel::FromSource];
    let is_held = machine.stopped > 0 || channels.iter().any(|held| machine.blocks(*held));
    !is_held && env.servers[server].answers(env.machine_of(node))
}

/// Whether only kingbus can end the wait of a server's commits, as things stand.
fn has_semi_sync_fence(env: &Env<'_>, server: ServerId) -> bool {
    let is_rival = |host: &Host| {
        let mut channels = host.mysql.channels.iter();
        host.has(Quirk::Acknowledges)
            && channels.any(|channel| channel.receiver && channel.host == server.to_string())
    };
    waits_forever(&env.servers[server]) && !env.servers.hosts.iter().any(is_rival)
}

/// MySQL 5.7 forgets semi-sync in a restart, and a client of MariaDB can end the wait with `KILL QUERY`.
fn waits_forever(host: &Host) -> bool {
    host.can_persist() && semi_sync(host).is_some_and(|settings| settings.timeout_ms >= FOREVER_MS)
}

fn semi_sync(host: &Host) -> Option<SemiSyncSettings> {
    let mysql = &host.mysql;
    mysql
        .is_on("rpl_semi_sync_source_enabled")
        .then(|| SemiSyncSettings {
            timeout_ms: mysql
                .variable("rpl_semi_sync_source_timeout")
                .parse()
                .expect("a number"),
            after_commit: mysql.variable("rpl_semi_sync_source_wait_point") == "AFTER_COMMIT",
            waits_without_replica: mysql.is_on("rpl_semi_sync_source_wait_no_replica"),
        })
}

/// Measures, tick by tick, for how long a condition has held.
fn count_while(ms: &mut u64, holds: bool) {
    *ms = if holds { *ms + TICK_MS } else { 0 };
}
