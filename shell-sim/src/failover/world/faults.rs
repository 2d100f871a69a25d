//! Starts and ends the faults of the plan.

use kingbus_binlog::gtid::{Gtid, Tsid};
use kingbus_node::io::{AdminInput, Input};

use super::{KINGBUS, World};
use crate::failover::plan::{Fault, Nodes, Quirk, Trigger, What, Which};
use crate::models::server::Slots;

/// A server needs this long to start.
const RESTART_MS_MIN: u64 = 1_000;

const BACKUP_START_MS: u64 = 1_000;

/// The interval and the maximum number of repeated leadership transfers.
const TRANSFER_MS: usize = 400;
const TRANSFERS_MAX: usize = 8;

/// The state of the faults.
#[derive(Default)]
pub(in crate::failover) struct Faults {
    /// The faults that wait for their trigger.
    armed: Vec<Fault>,
    /// When the last fault that has started so far ends.
    pub(in crate::failover) until_ms: u64,
}

impl World {
    pub(super) fn schedule_faults(&mut self) {
        for fault in self.plan.faults.clone() {
            self.after(fault.at_ms, move |world| match fault.trigger {
                Some(_) => world.faults.armed.push(fault),
                None => world.strike(fault, world.oracles.primary),
            });
        }
        self.after(self.plan.faults_ms, |world| world.faults.armed.clear());
        for (server, plan) in self.plan.servers.clone().into_iter().enumerate() {
            if let Quirk::Locked(lock) = plan.quirk {
                self.after(BACKUP_START_MS, move |world| {
                    world.machines[server].lock(lock);
                });
            }
        }
        for server in (0..self.machines.len())
            .filter(|server| self.plan.servers[*server].quirk == Quirk::Hanging)
            .collect::<Vec<_>>()
        {
            let at_ms = self.plan.faults[0].at_ms - 1_000;
            self.after(at_ms, move |world| {
                world.machines[server].server.apply_ms = 1 << 40;
                // From this write on, it lags visibly.
                world.write_slowly(0, 0, true);
            });
        }
    }

    /// Starts the armed faults whose moment has come. `server` is the one that the moment concerns.
    pub(super) fn trigger(&mut self, server: usize, has_come: impl Fn(&Trigger) -> bool) {
        let due = self
            .faults
            .armed
            .extract_if(.., |fault| fault.trigger.as_ref().is_some_and(&has_come));
        for fault in due.collect::<Vec<_>>() {
            self.strike(fault, server);
        }
    }

    /// Records a fault that lasts for `ms`, and then ends it.
    pub(super) fn disturb(&mut self, ms: u64, end: impl FnOnce(&mut World) + 'static) {
        self.faults.until_ms = self.faults.until_ms.max(self.now_ms + ms);
        self.after(ms, move |world| {
            end(world);
            world.unpark();
        });
    }

    fn strike(
        &mut self,
        Fault {
            what,
            for_ms,
            trigger,
            ..
        }: Fault,
        involved: usize,
    ) {
        let primary = self.oracles.primary;
        let of = |which| match which {
            Which::Primary => primary,
            Which::Involved => involved,
            Which::Number(server) => server,
        };
        self.note(format_args!(
            "!! {what:?} for {for_ms} ms, at {trigger:?} of db{}; the primary is db{}",
            involved + 1,
            primary + 1
        ));
        match what {
            What::Kill { server, loses_host } => {
                self.kill_server(of(server), for_ms);
                if loses_host {
                    self.silence(of(server), for_ms);
                }
            }
            What::Destroy => {
                self.machines[primary].is_destroyed = true;
                self.kill_server(primary, 0);
            }
            What::FillDisk => {
                self.machines[primary].server.is_disk_full = true;
                self.disturb(for_ms, move |world| {
                    world.machines[primary].server.is_disk_full = false
                });
            }
            What::Freeze(server) => self.silence(of(server), for_ms),
            What::Partition(nodes, server) => {
                for (node, server) in self.nodes(nodes).into_iter().map(|node| (node, of(server))) {
                    self.machines[server].cut[node] += 1;
                    self.disturb(for_ms, move |world| world.machines[server].cut[node] -= 1);
                }
            }
            What::FillSlots(server, slots) => {
                let server = of(server);
                self.machines[server].server.slots = slots;
                self.reset_connections(server);
                self.disturb(for_ms, move |world| {
                    world.machines[server].server.slots = Slots::Free
                });
            }
            What::ChangePassword(server) => {
                let server = of(server);
                self.set_password(server, "changed");
                self.reset_connections(server);
                self.disturb(for_ms, move |world| world.set_password(server, ""));
            }
            What::Revoke(server) => {
                let server = of(server);
                let has_required = self.plan.servers[server].quirk != Quirk::Unprivileged;
                self.machines[server].grant(false, false);
                self.disturb(for_ms, move |world| {
                    world.machines[server].grant(has_required, world.plan.has_recommended)
                });
            }
            What::ResetConnections(server) => self.reset_connections(of(server)),
            What::LongWrite | What::IdleTransaction => {
                self.write_slowly(primary, for_ms, matches!(what, What::IdleTransaction))
            }
            What::Xa => self.write_with_xa(primary, for_ms),
            What::IdleAdministrator(server) => {
                self.machines[of(server)].open_root_session();
            }
            What::Backup(server, lock) => {
                let server = of(server);
                if let Some(session) = self.machines[server].lock(lock) {
                    self.disturb(for_ms, move |world| {
                        world.machines[server].server.kill_session(session)
                    });
                }
            }
            What::ErrantWrite(server) => self.write_errant(server),
            What::Conflict(server) => self.machines[server]
                .server
                .channels
                .iter_mut()
                .for_each(|one| one.has_conflict = true),
            What::IsolateLeader => {
                for node in self
                    .nodes(Nodes::Leader)
                    .into_iter()
                    .filter(|_| self.plan.nodes > 1)
                    .collect::<Vec<_>>()
                {
                    self.hosts[node].isolated += 1;
                    self.disturb(for_ms, move |world| world.hosts[node].isolated -= 1);
                }
            }
            What::Crash(nodes) => self
                .nodes(nodes)
                .into_iter()
                .for_each(|node| self.crash(node, for_ms)),
            What::Pause(nodes) => self
                .nodes(nodes)
                .into_iter()
                .for_each(|node| self.pause(node, for_ms)),
            What::TransferLeadership => {
                for ms in (0..for_ms).step_by(TRANSFER_MS).take(TRANSFERS_MAX) {
                    self.disturb(ms, |world| {
                        world.request(|token| AdminInput::TransferLeadership { token })
                    });
                }
            }
            What::Switchover { to, attaches } => self.request_switchover(to, attaches, false),
        }
    }

    fn nodes(&self, nodes: Nodes) -> Vec<usize> {
        let leader = (0..self.hosts.len()).max_by_key(|node| self.hosts[*node].leads);
        let is_struck = |node: &usize| match nodes {
            Nodes::Leader => Some(*node) == leader,
            Nodes::Followers => Some(*node) != leader,
            Nodes::All => true,
        };
        (0..self.hosts.len()).filter(is_struck).collect()
    }

    pub(super) fn kill_server(&mut self, server: usize, ms: u64) {
        self.machines[server].killed += 1;
        self.machines[server].server.kill();
        self.disturb(ms.max(RESTART_MS_MIN), move |world| {
            let machine = &mut world.machines[server];
            machine.killed -= 1;
            if machine.killed == 0 && !machine.is_destroyed {
                machine.server.advance(world.now_ms);
                machine.server.restart();
                world.judge_restart(server);
            }
        });
    }

    fn silence(&mut self, server: usize, ms: u64) {
        self.machines[server].silenced += 1;
        self.disturb(ms, move |world| world.machines[server].silenced -= 1);
    }

    fn reset_connections(&mut self, server: usize) {
        for session in self.node_sessions(server) {
            self.machines[server].server.disconnect(session);
        }
        self.disturb(0, |_| {});
    }

    fn set_password(&mut self, server: usize, password: &str) {
        let account = self.machines[server]
            .server
            .accounts
            .get_mut(KINGBUS)
            .expect("it was created");
        password.clone_into(&mut account.password);
    }

    /// Nothing can notice a write between the last check of a candidate and its promotion, so there is
    /// none during an operation.
    fn write_errant(&mut self, server: usize) {
        let status = self.leader().and_then(|leader| self.status(leader));
        let is_calm = status
            .and_then(|status| status.source.failover_state)
            .is_some_and(|status| status.operation.is_none());
        let machine = &mut self.machines[server];
        if is_calm && server != self.oracles.primary && machine.is_running() && !self.plan.is_group
        {
            let uuid = machine.server.uuid();
            let gno = machine.server.logged().of_uuid(uuid).count() + 1;
            machine.server.apply(Gtid {
                tsid: Tsid::untagged(uuid),
                gno,
            });
        }
    }

    fn crash(&mut self, node: usize, ms: u64) {
        self.hosts[node].crashed += 1;
        self.crash_node(node);
        self.disturb(ms, move |world| {
            world.hosts[node].crashed -= 1;
            if world.hosts[node].crashed == 0 {
                world.start_node(node);
            }
        });
    }

    fn pause(&mut self, node: usize, ms: u64) {
        self.hosts[node].paused += 1;
        self.disturb(ms, move |world| {
            world.hosts[node].paused -= 1;
            if world.hosts[node].paused == 0 {
                world.input(node, Input::Resumed);
                world.tell_time(node);
            }
        });
    }
}
