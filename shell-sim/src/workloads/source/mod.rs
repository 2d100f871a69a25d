//! A source that an operator manages: its clients and faults, and the nodes' connections to it.

mod connection;
mod dump;
pub(crate) mod ingest;
mod late_inputs;
mod lease;
mod operator;
mod servers;
mod spares;
mod wire;

pub(crate) use self::dump::give_chunks;
use super::Registration;

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    if super::failover::SERVERS.get(env.settings) > 0 {
        return;
    }
    if env.settings.lease > 0 {
        env.add_workload(lease::Leases::default());
    }
    if env.settings.spare_connections > 0 {
        env.add_workload(spares::Spares::default());
    }
    env.add_workload(connection::Connections::default());
    if env.settings.admin > 0 {
        env.add_workload(late_inputs::LateInputs::default());
    }
    servers::Servers::start(env);
    operator::SourceOperator::start(env);
});
