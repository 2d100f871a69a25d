//! Declares and injects the faults of the MySQL servers.

use super::applications::{grant, write_in_transaction, write_slowly};
use super::checks::{Checks, checks};
use super::dba::{self, Intervention};
use super::operator::{Operator, switch_over};
use super::{SERVERS, maintenance, mistakes};

use crate::engine::{Env, Workload};
use crate::models::fleet::{APPLICATION, Host, KINGBUS, Outage, Quirk, ROOT, ServerId};
use crate::models::server::{Server, SessionId, Slots};
use crate::oracles::Verdict;
use crate::schedule::{Fault, Target, What, syntax};

#[derive(Clone, Copy)]
pub(super) enum ServerFault {
    Mysql(Which, Mishap),
}

#[derive(Clone, Copy)]
pub(super) enum Which {
    Primary,
    Involved,
    Number(u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mishap {
    Kill,
    /// Connections time out instead of being refused.
    PowerOff,
    Freeze,
    StallDump,
    Revoke,
    ChangePassword,
    /// The server never comes back.
    Destroy,
    Partition(Side),
    FillDisk,
    FillSlots,
    FillUnreservedSlots,
    ResetConnections,
    LongWrite,
    Grant,
    IdleTransaction,
    Xa,
    IdleAdministrator,
    /// A write in a session that kingbus may be unable to kill.
    AdministratorWrite,
    ReadLock,
    BackupLock,
    ErrantWrite,
    /// The applier fails at its next transaction.
    Conflict,
    Rotate,
    /// The operator loads a dump into it, without a maintenance mark.
    Reload,
    /// The operator marks it for maintenance.
    Maintenance,
    /// A table that nothing writes to is missing.
    DropTable,
    /// The operator runs `source set` for it, as a script from before a switchover would.
    SetAsSource,
    /// The operator means it, but adds the primary of another replica set with `--force`.
    Mistype,
    Dba(Intervention),
    /// To this server, or from the primary to the best one. With 1, the old source is attached.
    Switchover(u64),
    Quirk(Quirk),
}

/// Whom a partition separates from a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Leader,
    Followers,
    Nodes,
    NodesAndReplicas,
}

syntax! {
    ServerFault, "fault";
    "mysql" [which mishap] => Mysql(which, mishap),
}

syntax! {
    Which, "server";
    "primary" [] => Primary,
    "involved" [] => Involved,
    "db" [number] => Number(number),
}

syntax! {
    Mishap, "fault of a server";
    "kill" [] => Kill,
    "power-off" [] => PowerOff,
    "freeze" [] => Freeze,
    "stall-dump" [] => StallDump,
    "revoke" [] => Revoke,
    "change-password" [] => ChangePassword,
    "destroy" [] => Destroy,
    "partition" ["from" side] => Partition(side),
    "fill-disk" [] => FillDisk,
    "fill-slots" [] => FillSlots,
    "fill-unreserved-slots" [] => FillUnreservedSlots,
    "reset-connections" [] => ResetConnections,
    "long-write" [] => LongWrite,
    "grant" [] => Grant,
    "idle-transaction" [] => IdleTransaction,
    "xa" [] => Xa,
    "idle-administrator" [] => IdleAdministrator,
    "administrator-write" [] => AdministratorWrite,
    "read-lock" [] => ReadLock,
    "backup-lock" [] => BackupLock,
    "errant-write" [] => ErrantWrite,
    "conflict" [] => Conflict,
    "rotate" [] => Rotate,
    "reload" [] => Reload,
    "maintenance" [] => Maintenance,
    "drop-table" [] => DropTable,
    "set-as-source" [] => SetAsSource,
    "mistype" [] => Mistype,
    "dba" [what] => Dba(what),
    "switchover" ["attach" attach] => Switchover(attach),
    else Quirk(Quirk),
}

syntax! {
    Side, "side of a partition";
    "leader" [] => Leader,
    "followers" [] => Followers,
    "nodes" [] => Nodes,
    "all" [] => NodesAndReplicas,
}

impl Which {
    pub(crate) fn resolve(self, env: &Env<'_>) -> ServerId {
        let count = SERVERS.get(env.settings);
        match self {
            Which::Primary => env.servers.primary,
            Which::Involved => env.servers.involved,
            Which::Number(number) => ServerId((number.saturating_sub(1) % count) as usize),
        }
    }
}

pub(super) struct Faults;

impl Workload for Faults {
    fn admits(&self, env: &Env<'_>, what: &What) -> bool {
        if let What::Recover { .. } = what {
            return can_recover(env);
        }
        mishap(env, what).is_none_or(|(server, mishap)| is_admissible(env, server, mishap))
    }

    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        if let Some((server, mishap)) = mishap(env, &fault.what) {
            strike(env, fault, server, mishap);
        }
        Ok(())
    }
}

/// Returns what a fault does to which server.
pub(super) fn mishap(env: &Env<'_>, what: &What) -> Option<(ServerId, Mishap)> {
    let ServerFault::Mysql(which, mishap) = match what {
        What::SourceCrash => ServerFault::Mysql(Which::Primary, Mishap::Kill),
        _ => what.downcast()?,
    };
    Some((which.resolve(env), mishap))
}

/// The oracles do not cover an operator who has to choose between two servers.
fn can_recover(env: &Env<'_>) -> bool {
    let intents = checks(env).intents();
    let is_calm = intents.operation.is_none() && intents.promotion.is_none();
    let is_configured = env
        .workload::<Operator>()
        .is_some_and(|one| one.is_done(env));
    is_calm && is_configured && !checks(env).has_unnoticed_writer()
}

fn is_admissible(env: &Env<'_>, server: ServerId, mishap: Mishap) -> bool {
    let host = &env.servers[server];
    let intents = checks(env).intents();
    let operator = env.workload::<Operator>().expect("it is enabled");
    let is_down = |host: &Host| !host.mysql.is_up();
    let is_standalone = host.mysql.group.is_none();
    match mishap {
        // Nothing can protect the writes on a server that kingbus does not know to be writable.
        _ if checks(env).has_unnoticed_writer() => false,
        // A group has to keep its quorum.
        Mishap::Destroy if !is_standalone && env.servers.hosts.iter().any(is_down) => false,
        // kingbus cannot restore a role that it has never seen.
        Mishap::Kill | Mishap::PowerOff | Mishap::Destroy | Mishap::Switchover(_) => {
            operator.is_done(env) && (intents.last_id > 0 || intents.source.uuid.is_some())
        }
        // Nothing can notice a write between the last check of a candidate and its promotion.
        Mishap::ErrantWrite => {
            let is_calm = intents.operation.is_none() && intents.promotion.is_none();
            is_calm && is_standalone && host.is_running() && server != env.servers.primary
        }
        // These pass MariaDB's `read_only`, as the manual says, so kingbus can only report them.
        Mishap::Xa | Mishap::AdministratorWrite if host.mysql.is_mariadb() => false,
        // Without the recommended privileges, kingbus can neither see nor stop it.
        Mishap::Xa => is_standalone && !host.has(Quirk::MinimalGrants),
        Mishap::FillDisk | Mishap::ReadLock | Mishap::BackupLock => is_standalone,
        Mishap::Dba(what) => dba::is_admissible(env, server, what),
        Mishap::Reload => mistakes::can_reload(env, server),
        Mishap::DropTable => {
            server != checks(env).source() && host.mysql.has_table("d", maintenance::QUIET_TABLE)
        }
        Mishap::SetAsSource | Mishap::Mistype | Mishap::Maintenance => {
            operator.is_done(env) && !env.oracles.history.executed().is_empty()
        }
        Mishap::Rotate => host.mysql.waiting_commits() == 0,
        Mishap::Quirk(quirk) => host.has(quirk),
        _ => true,
    }
}

fn strike(env: &mut Env<'_>, fault: &Fault, server: ServerId, mishap: Mishap) {
    let host = &mut env.servers[server];
    match mishap {
        Mishap::Kill => impose(env, fault, server, Outage::Killed),
        Mishap::PowerOff => {
            impose(env, fault, server, Outage::Killed);
            impose(env, fault, server, Outage::Silent);
        }
        Mishap::Freeze => impose(env, fault, server, Outage::Silent),
        Mishap::StallDump => impose(env, fault, server, Outage::StalledDump),
        Mishap::Revoke => impose(env, fault, server, Outage::Revoked),
        Mishap::ChangePassword => impose(env, fault, server, Outage::ChangedPassword),
        Mishap::Destroy => begin_outage(env, server, Outage::Killed),
        Mishap::Partition(side) => partition(env, fault, server, side),
        Mishap::FillDisk => {
            host.mysql.is_disk_full = true;
            undo(env, fault, server, |mysql| mysql.is_disk_full = false);
        }
        Mishap::FillSlots => fill_slots(env, fault, server, Slots::None),
        Mishap::FillUnreservedSlots => fill_slots(env, fault, server, Slots::Reserved),
        Mishap::ResetConnections => host.mysql.disconnect_user(KINGBUS),
        Mishap::LongWrite => write_slowly(env, server, APPLICATION, fault.for_ms),
        Mishap::Grant => grant(env, server),
        Mishap::AdministratorWrite => write_slowly(env, server, ROOT, fault.for_ms),
        Mishap::IdleTransaction => write_in_transaction(env, server, fault.for_ms, false),
        Mishap::Xa => write_in_transaction(env, server, fault.for_ms, true),
        Mishap::IdleAdministrator => _ = host.log_in(ROOT),
        Mishap::ReadLock | Mishap::BackupLock => {
            if let Some(session) = start_backup(host, mishap == Mishap::ReadLock) {
                undo(env, fault, server, move |mysql| mysql.kill_session(session));
            }
        }
        Mishap::ErrantWrite => host.mysql.apply(host.mysql.next_gtid(0)),
        Mishap::Conflict => {
            for channel in &mut host.mysql.channels {
                channel.has_conflict = true;
            }
        }
        Mishap::Dba(what) => dba::intervene(env, fault, server, what),
        Mishap::Reload => mistakes::reload(env, fault, server),
        Mishap::Maintenance => maintenance::start(env, fault, server),
        Mishap::DropTable => maintenance::drop_table(env, fault, server),
        Mishap::SetAsSource => mistakes::set_as_source(env, server),
        Mishap::Mistype => mistakes::add_unrelated_server(env),
        Mishap::Rotate => host.administer("FLUSH LOCAL BINARY LOGS"),
        Mishap::Switchover(attach) => {
            let to = Some(server).filter(|server| *server != env.servers.primary);
            switch_over(env, to, attach > 0, false);
        }
        Mishap::Quirk(Quirk::ReadLocked) => _ = start_backup(host, true),
        Mishap::Quirk(Quirk::BackupLocked) => _ = start_backup(host, false),
        Mishap::Quirk(Quirk::ShortensTimeout) => {
            let (name, ms) = (
                "rpl_semi_sync_source_timeout",
                env.settings.ack_timeout_ms.to_string(),
            );
            host.mysql.assign(name, &ms);
            host.mysql.options.variables.push((name, ms));
        }
        Mishap::Quirk(Quirk::Hanging) => {
            host.mysql.apply_ms = 1 << 40;
            // From this write on, it lags visibly.
            write_slowly(env, env.servers.primary, APPLICATION, 0);
        }
        Mishap::Quirk(_) => {}
    }
}

fn partition(env: &mut Env<'_>, fault: &Fault, server: ServerId, side: Side) {
    let leader = env.machine_of(env.resolve(Target::Leader));
    for machine in 0..env.machines.len() {
        let is_cut = match side {
            Side::Leader => machine == leader,
            Side::Followers => machine != leader,
            Side::Nodes | Side::NodesAndReplicas => true,
        };
        if is_cut {
            impose(env, fault, server, Outage::CutFromMachine(machine));
        }
    }
    if side == Side::NodesAndReplicas {
        impose(env, fault, server, Outage::CutFromReplicas);
    }
}

fn fill_slots(env: &mut Env<'_>, fault: &Fault, server: ServerId, left: Slots) {
    env.servers[server].mysql.slots = left;
    env.servers[server].mysql.disconnect_user(KINGBUS);
    undo(env, fault, server, |mysql| mysql.slots = Slots::Free);
}

/// MySQL 5.7 and MariaDB have only the lock that stops commits.
fn start_backup(host: &mut Host, stops_commits: bool) -> Option<SessionId> {
    let session = host.log_in(ROOT)?;
    if stops_commits || !host.can_persist() {
        host.execute(session, "FLUSH TABLES WITH READ LOCK");
    } else {
        host.execute(session, "LOCK INSTANCE FOR BACKUP");
    }
    Some(session)
}

fn undo(env: &mut Env<'_>, fault: &Fault, server: ServerId, act: impl Fn(&mut Server) + 'static) {
    env.when_over(fault, move |_: &mut Faults, env| {
        act(&mut env.servers[server].mysql);
        Ok(())
    });
}

fn impose(env: &mut Env<'_>, fault: &Fault, server: ServerId, outage: Outage) {
    begin_outage(env, server, outage);
    env.when_over(fault, move |_: &mut Faults, env| {
        end_outage(env, server, outage)
    });
}

pub(super) fn begin_outage(env: &mut Env<'_>, server: ServerId, outage: Outage) {
    let host = &mut env.servers[server];
    host.outages.push(outage);
    host.update_account();
    match outage {
        Outage::Killed => host.mysql.kill(),
        Outage::ChangedPassword => host.mysql.disconnect_user(KINGBUS),
        _ => {}
    }
}

pub(super) fn end_outage(env: &mut Env<'_>, server: ServerId, outage: Outage) -> Verdict {
    let host = &mut env.servers[server];
    let at = host.outages.iter().position(|other| *other == outage);
    host.outages.remove(at.expect("it has begun"));
    host.update_account();
    if !host.mysql.is_up() && !host.suffers(Outage::Killed) {
        let was_read_only = host.mysql.is_on("read_only");
        host.mysql.advance(env.now_us / 1_000);
        host.mysql.restart();
        host.restarts += 1;
        env.after(0, move |checks: &mut Checks, env| {
            checks.restarted(env, server, was_read_only)
        });
    }
    Ok(())
}
