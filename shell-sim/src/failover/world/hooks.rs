//! Plays the operator's hooks, which succeed, fail or hang. A hook outlives the node that started it.

use kingbus_failover::{HOOK_TIMEOUT_MS, Hook, HookEvent};

use super::World;
use super::servers::{MYSQL_PORT, semi_sync_variables};
use crate::models::server::Version;

/// A server that the `fence` hook has powered off starts again after this time.
const POWER_CYCLE_MS: u64 = 6_000;

impl World {
    pub(super) fn run_hook(
        &mut self,
        node: usize,
        hook: Hook,
        done: impl FnOnce(&mut World, Result<(), String>) + 'static,
    ) {
        let has_trouble =
            self.now_ms < self.plan.faults_ms && self.rng.chance(self.plan.hook_trouble_ppm);
        let is_broken = hook.event == HookEvent::After && self.plan.is_after_hook_broken;
        let (ms, works) = match self.rng.below(8) {
            _ if !has_trouble => (self.rng.range(5, 100), !is_broken),
            0 => (HOOK_TIMEOUT_MS, false),
            1 | 2 => (self.rng.range(1_000, 8_000), !is_broken),
            _ => (50, false),
        };
        if has_trouble {
            self.disturb(ms, |_| {});
        }
        self.after(ms, move |world| {
            let works = works && world.hook_acts(node, &hook);
            let (event, to) = (hook.event.as_str(), &hook.to);
            world.note(format_args!(
                "hook {event} of operation {} to {to} succeeds: {works}",
                hook.operation
            ));
            if works {
                world.judge_hook(&hook);
            }
            done(
                world,
                works
                    .then_some(())
                    .ok_or_else(|| "exit status 1".to_owned()),
            );
        });
    }

    fn hook_acts(&mut self, node: usize, hook: &Hook) -> bool {
        match (hook.event, &hook.from) {
            (HookEvent::Fence, Some(from)) => {
                let server = self.server_at(&from.host);
                self.kill_server(server, POWER_CYCLE_MS);
                self.machines[server].server.make_start_read_only();
                true
            }
            (HookEvent::Promote, _) => {
                let server = self.server_at(&hook.to.host);
                let is_reached = self.is_open(node, server) && self.machines[server].server.is_up();
                is_reached && self.promote_by_hook(server)
            }
            _ => true,
        }
    }

    /// Does what the manual asks of a `promote` hook.
    fn promote_by_hook(&mut self, server: usize) -> bool {
        let machine = &mut self.machines[server];
        machine.server.advance(self.now_ms);
        let (replica, scope) = match machine.server.options.version {
            Version::V5_7 => ("SLAVE", "GLOBAL"),
            _ => ("REPLICA", "PERSIST"),
        };
        let own = machine
            .server
            .channels
            .iter()
            .filter(|one| one.port != MYSQL_PORT || one.host.starts_with("db"));
        for name in own.map(|one| one.name.clone()).collect::<Vec<_>>() {
            machine.administer(&format!("STOP {replica} FOR CHANNEL '{name}'"));
            machine.administer(&format!("RESET {replica} ALL FOR CHANNEL '{name}'"));
        }
        let role = [
            ("super_read_only", "OFF".to_owned()),
            ("read_only", "OFF".to_owned()),
        ];
        for (name, value) in semi_sync_variables(&self.plan).into_iter().chain(role) {
            let name = machine.server.spelled(name);
            machine.administer(&format!("SET {scope} {name} = {value}"));
        }
        self.judge_changes(server);
        self.machines[server].server.is_writable()
    }
}
