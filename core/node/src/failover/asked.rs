//! Handles admin requests for a switchover and for changes to the failover candidates.

use kingbus_base::types::Tick;
use kingbus_base::version::Version;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::succession::{CANDIDATES_MAX, Server, SuccessionChange, Switch};

use super::Trouble;
use super::choice::Standing;
use crate::Node;

impl Node {
    /// Handles a request for a switchover to `to`, or to the best candidate if `to` is `None`.
    pub(crate) fn switch_asked(&mut self, token: u64, to: Option<Server>) {
        let wanted = match self.may_switch(to) {
            Ok(to) => to,
            Err(text) => return self.refuse_request(token, &text),
        };
        self.failover.failed = None;
        let (by, number) = (self.config.id.0, self.next_request());
        let switch = Switch {
            to: wanted,
            promotes: true,
            left: false,
            retires: false,
            stays: false,
        };
        let change = SuccessionChange::Switch(Some(switch));
        let command = Command::Succeed { by, number, change };
        self.request_command(token, number, &command);
    }

    fn may_switch(&self, to: Option<Server>) -> Result<Server, String> {
        if !self.leads_with_all_applied() {
            return Err(self.who_leads());
        }
        let succession = &self.applied.catalog.succession;
        if succession
            .switch
            .as_ref()
            .is_some_and(|switch| switch.stays)
        {
            return Err("the source is being made writable again; try again".to_owned());
        }
        if let Some(switch) = &succession.switch {
            return Err(format!("the store is going over to {} just now", switch.to));
        }
        let is_gone = matches!(self.failover.trouble, Some((Trouble::Gone, _)));
        if is_gone && !self.had_all_of_source() {
            let text = "the source is gone, and the store may lack what it committed last. If that is lost, \
                        name the next one with `kingbus source set`";
            return Err(text.to_owned());
        }
        if succession.candidates.is_empty() {
            return Err("there is no candidate: kingbus source add names one".to_owned());
        }
        let Some(to) = to else {
            let text = "no candidate can take over now: kingbus source candidates says why";
            return self.best_candidate(true).ok_or_else(|| text.to_owned());
        };
        let source = self.applied.catalog.source.as_ref();
        if source.map(SourceDefinition::server).as_ref() == Some(&to) {
            return Err(format!("{to} is the source already"));
        }
        if succession.candidate(&to).is_none() || to.is_service() {
            return Err(format!(
                "{to} is no candidate: kingbus source candidates lists them"
            ));
        }
        match self.standing(&to, Tick(0)) {
            Standing::Unknown(_) | Standing::Diverged(_) | Standing::Lost(_) => Err(format!(
                "{to} cannot take over: {}",
                self.standing_text(&to)
            )),
            Standing::Lacks(set) if set.intersects(&self.applied.purged) => Err(format!(
                "{to} cannot take over: it lacks {}, which the store has purged",
                set.minus(&set.minus(&self.applied.purged))
            )),
            Standing::Lacks(_) | Standing::ReadOnly | Standing::Writable => Ok(to),
        }
    }

    /// Handles a request to change the failover candidates or policy.
    pub(crate) fn change_succession(&mut self, token: u64, change: SuccessionChange) {
        if self.applied.speaks < Version::SECOND {
            let text = "a node of the cluster runs an older version, which knows no candidates: upgrade it";
            return self.refuse_request(token, text);
        }
        let succession = &self.applied.catalog.succession;
        let refused = match &change {
            SuccessionChange::Add(one) => {
                let is_new = succession.candidate(&one.definition.server()).is_none();
                let is_full = succession.candidates.len() >= CANDIDATES_MAX;
                (is_new && is_full)
                    .then(|| format!("there are {CANDIDATES_MAX} candidates, and no more can be"))
            }
            SuccessionChange::Remove(server) => match succession.candidate(server) {
                None => Some(format!("{server} is no candidate")),
                Some(one) => one.named_by.as_ref().map(|service| {
                    format!("{service} names {server}: delete its SRV record, or remove {service}")
                }),
            },
            SuccessionChange::Policy(_)
            | SuccessionChange::Switch(_)
            | SuccessionChange::Named(..) => None,
        };
        if let Some(text) = refused {
            return self.refuse_request(token, &text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        let command = Command::Succeed { by, number, change };
        self.request_command(token, number, &command);
    }
}
