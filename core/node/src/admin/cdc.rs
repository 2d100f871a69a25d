//! Proposes changes to the query server, snapshots and sinks, and reports their outcome.

use kingbus_api::refusal::{ErrorCode, Refusal};

use kingbus_log::state::catalog::Command;
use kingbus_log::state::cdc::{
    CdcChange, REQUESTS_MAX, Rejection, SINKS_MAX, SinkChange, SinkUpdate,
};
use kingbus_log::state::consumers::CONSUMERS_MAX;

use super::RequestHandler;
use crate::io::{Effect, Event};

impl RequestHandler<'_> {
    pub(crate) fn change_cdc(&mut self, token: u64, change: Box<CdcChange>) {
        let (by, number) = (self.node.config.id.0, self.requests.next_number(self.node));
        self.propose(token, number, &Command::Cdc { by, number, change });
    }

    /// Answers the request for a change that has just been applied.
    pub(crate) fn cdc_changed(&mut self, by: u64, number: u64, change: &CdcChange) {
        if !matches!(
            change,
            CdcChange::SavePosition(..)
                | CdcChange::Sink(_, SinkChange::Renew { .. })
                | CdcChange::UpdateSink(
                    _,
                    SinkUpdate {
                        change: Some(SinkChange::Renew { .. }),
                        ..
                    }
                )
        ) {
            self.out.push_back(Effect::Event(Event::CdcChanged));
        }
        if let Some(token) = self.requests.take(self.node, by, number) {
            self.answer(token, self.node.applied.catalog.cdc.rejection.map(refusal));
        }
    }
}

pub(super) fn refusal(rejection: Rejection) -> Refusal {
    let not_found = |text| Refusal::new(ErrorCode::NotFound, text);
    match rejection {
        Rejection::NoSuchConsumer => {
            not_found("There is no such consumer. See `kingbus consumers`.")
        }
        Rejection::NoSuchSink => not_found("There is no such sink. See `kingbus sinks list`."),
        Rejection::NameTaken => {
            Refusal::rejected("A sink or consumer already has this name. Choose another one.")
        }
        Rejection::OwnedBySink => Refusal::rejected(
            "This consumer belongs to a sink. Use `kingbus sinks reset` or `kingbus sinks remove`.",
        ),
        Rejection::LimitReached => Refusal::rejected(format!(
            "A limit is reached: {SINKS_MAX} sinks, {CONSUMERS_MAX} consumers, {REQUESTS_MAX} pending \
             snapshots per consumer, or their total size, which includes certificates. Remove unused \
             ones, or give --ssl-ca only the destination's CA instead of a bundle."
        )),
        Rejection::Superseded => {
            Refusal::rejected("The sink was changed, or another node has taken it over.")
        }
    }
}
