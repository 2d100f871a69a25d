//! Plays an operator who repeats old commands, mistypes addresses and reloads servers.

use kingbus_api::refusal::ErrorCode;
use kingbus_failover::{Request, Role, Task, TaskResult};
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::{Candidate, FailoverChange};
use kingbus_mysql::{Conversation, Next, StoreAccount, Visit, VisitResult};
use kingbus_node::io::{AdminInput, Effect, SourceEffect};

use super::checks::checks;
use super::connections::LATENCY_US;
use super::operator::definition;
use super::servers::NODE_PORT;
use super::tasks::finish;
use crate::engine::{Channel, Env, Workload, refusal};
use crate::models::fleet::{KINGBUS, ServerId, UNRELATED_HOST};
use crate::models::server::{self, Options, Server};
use crate::oracles::Verdict;
use crate::oracles::failover::{leader, mistakes_do_no_harm};
use crate::schedule::Fault;

#[derive(Default)]
pub(super) struct Mistakes {
    /// The primary of another replica set, which has the fleet's account.
    unrelated: Option<Server>,
}

impl Workload for Mistakes {
    fn on_effect(&mut self, env: &mut Env<'_>, node: usize, effect: &Effect) -> Verdict {
        if let Effect::Source(SourceEffect::Task { number, task }) = effect
            && let Task::Visit(server, visit) = task
            && server.host == UNRELATED_HOST
        {
            mistakes_do_no_harm::check_unrelated_visit(visit)?;
            env.probes.hit("unrelated_server_visited");
            let mysql = self.unrelated.get_or_insert_with(|| unrelated_server(env));
            let result = TaskResult::Visited(observe(mysql, visit));
            let task = (env.process(node), *number);
            env.after(LATENCY_US, move |_: &mut Mistakes, env| {
                finish(env, task, Channel::Local, result);
                Ok(())
            });
        }
        Ok(())
    }
}

pub(super) fn add_unrelated_server(env: &mut Env<'_>) {
    let Some(node) = leader(env) else { return };
    let change = FailoverChange::Add(Box::new(Candidate {
        definition: SourceDefinition {
            host: UNRELATED_HOST.to_owned(),
            ..definition(ServerId::FIRST)
        },
        priority: 0,
        named_by: None,
    }));
    let request = |token| AdminInput::ChangeFailover { token, change };
    env.request(node, 1, request, |_: &mut Mistakes, _, _| Ok(()));
}

/// Runs the check of `kingbus source set`. The oracles do not cover a source that is replaced by hand, so the
/// command goes no further.
pub(super) fn set_as_source(env: &mut Env<'_>, server: ServerId) {
    let Some(node) = leader(env) else { return };
    let request = Request::Admit(Box::new(definition(server)), Role::Source);
    let request = |token| AdminInput::Failover { token, request };
    env.request(node, 1, request, move |_: &mut Mistakes, env, reply| {
        let code = refusal(&reply).map(|refusal| refusal.code);
        env.probes
            .hit_if(code == Some(ErrorCode::Rejected), "old_command_refused");
        if code.is_none() && checks(env).is_steady(env) {
            mistakes_do_no_harm::check_admitted_source(env, server)?;
        }
        Ok(())
    });
}

/// The model's binlog cannot be reset, so only a replica of kingbus without errant GTIDs is reloaded. Nothing
/// could notice a load that starts between the last check of a candidate and its promotion.
pub(super) fn can_reload(env: &Env<'_>, server: ServerId) -> bool {
    let intents = checks(env).intents();
    let host = &env.servers[server];
    let mysql = &host.mysql;
    let is_calm = intents.operation.is_none() && intents.promotion.is_none();
    let is_replica = matches!(&mysql.channels[..], [channel] if channel.port == NODE_PORT);
    let is_clean = env.oracles.history.executed().contains_set(mysql.logged());
    let is_idle = !mysql.is_writable() && !mysql.is_writing();
    let is_eligible = server != env.servers.primary && host.is_running() && host.is_promotable();
    is_calm && is_replica && is_clean && is_idle && is_eligible
}

pub(super) fn reload(env: &mut Env<'_>, fault: &Fault, server: ServerId) {
    env.probes.hit("server_reloaded");
    let mysql = &mut env.servers[server].mysql;
    let mut channel = server::Channel::new("", &mysql.channels[0].host, NODE_PORT);
    mysql.begin_load();
    env.when_over(fault, move |_: &mut Mistakes, env| {
        let mysql = &mut env.servers[server].mysql;
        mysql.end_load();
        channel.start(mysql.is_up(), mysql.is_up());
        mysql.channels = vec![channel];
        Ok(())
    });
}

fn unrelated_server(env: &Env<'_>) -> Server {
    let version = env.servers[ServerId::FIRST].mysql.options.version;
    let mut mysql = Server::new(Options::new(version, 0xdd));
    mysql.create_account(KINGBUS, "", &["ALL PRIVILEGES"]);
    mysql.apply(mysql.next_gtid(0));
    mysql
}

fn observe(mysql: &mut Server, visit: &Visit) -> Box<VisitResult> {
    let store = StoreAccount {
        host: String::new(),
        port: NODE_PORT,
        user: String::new(),
        password: String::new(),
        compression: None,
    };
    let session = mysql.connect(KINGBUS, "").expect("it has the account");
    let mut conversation = Conversation::new(visit, &store);
    loop {
        match conversation.advance() {
            Next::Query(sql) => {
                let reply = mysql.execute(session, &sql).expect("it is modeled");
                conversation.receive(reply.expect("nothing waits on an idle server"));
            }
            Next::AwaitPermit => unreachable!("the visit changes nothing"),
            Next::Done(result) => {
                mysql.disconnect(session);
                return result;
            }
        }
    }
}
