//! Plays a single-primary replication group, which elects its primary and readmits its members.

use kingbus_binlog::gtid::Gtid;

use super::{World, name};
use crate::models::server::{Entry, Group};

/// The group replaces a primary that has failed, and readmits a member, after about this time.
const DETECTION_MS: u64 = 2_000;

/// The state that the members agree on.
#[derive(Default)]
pub(super) struct Membership {
    /// The certified transactions, and how many of them each member has applied.
    log: Vec<Gtid>,
    applied: [usize; 3],
    /// How much of the primary's binlog is certified.
    certified: usize,
}

impl World {
    pub(super) fn run_group(&mut self) {
        if !self.plan.is_group {
            return;
        }
        let primary = self.oracles.primary;
        let binlog = self.machines[primary].server.binlog();
        self.group.log.extend(
            binlog[self.group.certified..]
                .iter()
                .filter_map(Entry::gtid),
        );
        self.group.certified = binlog.len();
        let is_due = self.now_ms.is_multiple_of(DETECTION_MS);
        let has_primary = self.member(primary).is_online;
        let (mut online, mut requested) = (Vec::new(), None);
        for server in 0..self.machines.len() {
            let is_running = self.machines[server].is_running();
            let member = self.member(server);
            member.is_online |= is_due && is_running;
            requested = requested.or(member.election);
            if member.is_online && is_running {
                online.push(server);
                let new = &self.group.log[self.group.applied[server]..];
                new.iter()
                    .for_each(|gtid| self.machines[server].server.apply(*gtid));
                self.group.applied[server] = self.group.log.len();
            }
        }
        let old = &self.machines[primary];
        let next = match requested {
            _ if online.len() < 2 => None,
            _ if !has_primary || !old.server.is_writable() => online.first().filter(|_| is_due),
            Some(_) if old.server.is_writing() || !old.is_running() => None,
            Some(uuid) => online
                .iter()
                .find(|server| self.machines[**server].server.uuid() == uuid)
                .or(Some(&primary)),
            None => None,
        };
        if let Some(&next) = next {
            self.elect(next);
        }
    }

    fn elect(&mut self, next: usize) {
        self.note(format_args!("the group elects {}", name(next)));
        self.machines[self.oracles.primary]
            .server
            .assign("super_read_only", "ON");
        self.machines[next].server.assign("read_only", "OFF");
        self.group.certified = self.machines[next].server.binlog().len();
        (0..self.machines.len()).for_each(|server| self.member(server).election = None);
        self.oracles.elected(next, self.now_ms);
    }

    fn member(&mut self, server: usize) -> &mut Group {
        self.machines[server]
            .server
            .group
            .as_mut()
            .expect("every server is a member")
    }
}
