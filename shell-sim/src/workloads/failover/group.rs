//! Plays a single-primary replication group, which elects its primary and readmits its members.

use super::checks::Checks;
use crate::engine::Env;
use crate::models::fleet::{Host, ServerId};
use crate::models::server::{Entry, Group};
use crate::oracles::Verdict;

/// The group replaces a primary that has failed, and readmits a member, after about this time.
const DETECTION_US: u64 = 2_000_000;

pub(super) fn tick(env: &mut Env<'_>) -> Verdict {
    let servers = &mut *env.servers;
    let primary = servers.primary;
    let is_due = env.now_us.is_multiple_of(DETECTION_US);
    let mut online = Vec::new();
    let mut requested = None;
    for server in servers.ids() {
        let is_running = servers[server].is_running();
        let member = membership(&mut servers[server]);
        member.is_online |= is_due && is_running;
        requested = requested.or(member.election);
        if member.is_online && is_running {
            online.push(server);
            let applied = servers[server].mysql.logged().count() as usize;
            let certified = servers[primary].mysql.binlog().iter();
            for gtid in Vec::from_iter(certified.filter_map(Entry::gtid).skip(applied)) {
                servers[server].mysql.apply(gtid);
            }
        }
    }
    let old = &servers[primary];
    let is_requested = |server: &&ServerId| Some(servers[**server].mysql.uuid()) == requested;
    let next = if 2 * online.len() <= servers.hosts.len() {
        None
    } else if !old.mysql.is_writable() {
        online.first().filter(|_| is_due)
    } else if requested.is_some() && old.is_running() && !old.mysql.is_writing() {
        online.iter().find(is_requested).or(Some(&primary))
    } else {
        None
    };
    let Some(&next) = next else { return Ok(()) };
    servers[primary].mysql.assign("super_read_only", "ON");
    servers[next].mysql.assign("read_only", "OFF");
    for host in &mut servers.hosts {
        membership(host).election = None;
    }
    env.probes.hit("group_elected");
    env.call(|checks: &mut Checks, env| checks.set_primary(env, next))
}

fn membership(host: &mut Host) -> &mut Group {
    host.mysql.group.as_mut().expect("every server is a member")
}
