//! Checks availability, the nodes' statuses and alerts, and that an idle cluster does no work.

mod availability;
mod idle;
mod reports;

use super::Registration;

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    env.add_workload(availability::Availability::default());
    env.add_workload(reports::Reports::default());
    if env.settings.rests > 0 {
        env.add_workload(idle::Idle::default());
    }
});
