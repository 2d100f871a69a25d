//! Requests of operators that wait for the node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use kingbus_core::api::limits::Limits;
use kingbus_core::api::search::{FoundTransaction, Sought};
use kingbus_core::api::status::Status;
use kingbus_core::base::types::Index;
use kingbus_core::log::Spare;
use kingbus_core::log::members::MemberChange;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::log::state::consumers::ConsumerChange;
use kingbus_core::log::state::index::{BinlogFile, Row};
use kingbus_core::log::state::schemas::{NewSchemas, Schemas};
use kingbus_core::log::state::succession::{Server, SuccessionChange};
use kingbus_core::node::config::Conduct;
use kingbus_core::node::port::{AdminEffect, AdminInput, ListedFile};
use kingbus_core::protocol::accounts::AccountChange;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::metrics::history::History;
use crate::node::driver::Inbox;
use crate::node::rejoin::Number;

/// The node answers, or refuses, in this time; its own bound is below it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// Of a node that is gone or hangs.
pub(crate) const SILENT: &str = "the node does not answer";

/// An answer of the node.
#[derive(Debug)]
pub enum Answer {
    /// To a question for the status.
    Status(Box<Status>),
    /// To a question for files; where more begin.
    Files(Vec<ListedFile>, Option<Index>),
    /// To a search.
    Found(Box<FoundTransaction>),
    /// Where the history of tables is.
    Schemas(Box<Schemas>),
    /// Done on a majority.
    Done,
    /// Not done: why, and what to do.
    Refused(String),
}

/// Requests that wait for the node.
#[derive(Debug)]
pub struct Requests {
    inbox: Inbox,
    last: AtomicU64,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Answer>>>,
    /// What the node did lately.
    pub history: History,
    /// What it wanted of the archive last.
    pub wanted: watch::Sender<Option<(Index, BinlogFile, Vec<Row>)>>,
    /// The number under which it is to start again.
    pub renumbered: watch::Sender<Option<Number>>,
}

impl Requests {
    /// No requests yet.
    pub fn new(inbox: Inbox) -> Requests {
        Requests {
            inbox,
            last: AtomicU64::new(0),
            waiting: Mutex::default(),
            history: History::default(),
            wanted: watch::Sender::default(),
            renumbered: watch::Sender::default(),
        }
    }

    /// The node's status, however long that takes. None: the node is gone.
    pub async fn next_status(&self) -> Option<Box<Status>> {
        while !self.inbox.is_gone() {
            if let Some(status) = self.status().await {
                return Some(status);
            }
        }
        None
    }

    /// The node's status. None: the node is gone, or hangs.
    pub async fn status(&self) -> Option<Box<Status>> {
        match self.ask(|token| AdminInput::Status { token }).await {
            Some(Answer::Status(status)) => Some(status),
            Some(_) | None => None,
        }
    }

    /// The binlog files of the store. Error: there are more than `files_max`, or no answer.
    pub async fn files(&self, files_max: usize) -> Result<Vec<ListedFile>, String> {
        let mut all = Vec::new();
        let mut from = Some(Index(0));
        while let Some(first) = from {
            let page = self.ask(|token| AdminInput::Files { token, from: first });
            match page.await {
                Some(Answer::Files(files, next)) => {
                    all.extend(files);
                    from = next;
                }
                Some(Answer::Refused(text)) => return Err(text),
                Some(_) | None => {
                    return Err(SILENT.to_owned());
                }
            }
            if all.len() > files_max {
                return Err(format!("there are more than {files_max} binlog files"));
            }
        }
        Ok(all)
    }

    /// Has the cluster follow its source, or pause. Error: why not, and what to do.
    pub async fn follow(&self, follow: bool) -> Result<(), String> {
        self.request(|token| AdminInput::Follow { token, follow })
            .await
    }

    /// Has an account changed. Error: why not, and what to do.
    pub async fn change_account(&self, change: AccountChange) -> Result<(), String> {
        self.request(|token| AdminInput::ChangeAccount { token, change })
            .await
    }

    /// Has the cluster follow this source. Error: why not, and what to do.
    pub async fn set_source(&self, definition: Option<SourceDefinition>) -> Result<(), String> {
        self.request(|token| AdminInput::SetSource { token, definition })
            .await
    }

    /// Changes the members in one step. Error: why not, and what to do.
    pub async fn change_members(&self, changes: Vec<MemberChange>) -> Result<(), String> {
        self.request(|token| AdminInput::ChangeMembers { token, changes })
            .await
    }

    /// Has everything before a binlog file purged. Error: why not, and what to do.
    pub async fn purge(&self, to: String) -> Result<(), String> {
        self.request(|token| AdminInput::Purge { token, to }).await
    }

    /// Has another voter lead. Error: why not, and what to do.
    pub async fn hand_over(&self) -> Result<(), String> {
        self.request(|token| AdminInput::HandOver { token }).await
    }

    /// Has another voter lead, if this node does. Error: it does not, or nobody else can.
    pub async fn step_down(&self) -> Result<(), String> {
        self.request(|token| AdminInput::StepDown { token }).await
    }

    /// Where a transaction is. Error: why it is not found.
    pub async fn find(&self, sought: Sought) -> Result<FoundTransaction, String> {
        match self.ask(|token| AdminInput::Find { token, sought }).await {
            Some(Answer::Found(found)) => Ok(*found),
            Some(Answer::Refused(text)) => Err(text),
            Some(_) | None => Err(SILENT.to_owned()),
        }
    }

    /// Has the binlog files purged that were ended by then, in seconds since 1970. Error: why not, and what
    /// to do.
    pub async fn purge_before(&self, unix_s: u64) -> Result<(), String> {
        self.request(|token| AdminInput::PurgeBefore { token, unix_s })
            .await
    }

    /// Has the cluster keep so much of the log. Error: why not, and what to do.
    pub async fn set_limits(&self, limits: Option<Limits>) -> Result<(), String> {
        self.request(|token| AdminInput::SetLimits { token, limits })
            .await
    }

    /// Changes who can take the source's place, and when. Error: why not, and what to do.
    pub async fn change_succession(&self, change: SuccessionChange) -> Result<(), String> {
        self.request(|token| AdminInput::ChangeSuccession { token, change })
            .await
    }

    /// Notes how far a program is that reads changes, or that it is gone. Error: why not, and what to do.
    pub async fn consume(&self, change: ConsumerChange) -> Result<(), String> {
        self.request(|token| AdminInput::Consume { token, change })
            .await
    }

    /// Where the history of the source's tables is.
    pub async fn schemas(&self) -> Result<Schemas, String> {
        match self.ask(|token| AdminInput::Schemas { token }).await {
            Some(Answer::Schemas(schemas)) => Ok(*schemas),
            Some(_) | None => Err(SILENT.to_owned()),
        }
    }

    /// Has the cluster keep this one, or none.
    pub async fn set_schemas(&self, new: Option<NewSchemas>) -> Result<(), String> {
        self.request(|token| AdminInput::SetSchemas { token, new })
            .await
    }

    /// Begins to have another server take the source's place. Error: why not, and what to do.
    pub async fn switch_source(&self, to: Option<Server>) -> Result<(), String> {
        self.request(|token| AdminInput::SwitchSource { token, to })
            .await
    }

    /// The configuration says this from now on.
    pub async fn configured(&self, limits: Limits, conduct: Conduct) {
        // A node that is gone does nothing more.
        let configured = AdminInput::Configured { limits, conduct };
        let _ = self.inbox.admin(configured).await;
    }

    /// Binlog is not archived, for this reason, or it is again.
    pub async fn archive_trouble(&self, trouble: Option<String>) {
        // A node that is gone tells nobody.
        let _ = self.inbox.admin(AdminInput::Archive { trouble }).await;
    }

    /// What the archive has of the entries that the node wanted.
    pub async fn spares(&self, first: Index, spares: Option<Vec<Spare>>) {
        // A node that is gone repairs nothing.
        let _ = self.inbox.admin(AdminInput::Spares { first, spares }).await;
    }

    /// Lets this node come back under a new number. Error: why not, and what to do.
    pub async fn rejoin(&self) -> Result<(), String> {
        self.request(|token| AdminInput::Rejoin { token }).await
    }

    async fn request(&self, request: impl FnOnce(u64) -> AdminInput) -> Result<(), String> {
        match self.ask(request).await {
            Some(Answer::Done) => Ok(()),
            Some(Answer::Refused(text)) => Err(text),
            Some(_) | None => Err(SILENT.to_owned()),
        }
    }

    async fn ask(&self, question: impl FnOnce(u64) -> AdminInput) -> Option<Answer> {
        let token = self.last.fetch_add(1, Ordering::Relaxed);
        let (to, answer) = oneshot::channel();
        self.waiting().insert(token, to);
        let asked = self.inbox.admin(question(token)).await;
        let answer = match asked {
            Ok(()) => timeout(ANSWER_TIMEOUT, answer)
                .await
                .ok()
                .and_then(Result::ok),
            Err(_) => None,
        };
        self.waiting().remove(&token);
        answer
    }

    /// Passes an answer on.
    pub fn carry_out(&self, effect: AdminEffect) {
        let (token, answer) = match effect {
            AdminEffect::Status { token, status } => (token, Answer::Status(status)),
            AdminEffect::Files { token, files, next } => (token, Answer::Files(files, next)),
            AdminEffect::Found { token, found } => (token, Answer::Found(found)),
            AdminEffect::Schemas { token, schemas } => (token, Answer::Schemas(schemas)),
            AdminEffect::Done { token } => (token, Answer::Done),
            AdminEffect::Refused { token, text } => (token, Answer::Refused(text)),
            AdminEffect::Want { first, file, rows } => {
                self.wanted.send_replace(Some((first, *file, rows)));
                return;
            }
            AdminEffect::Renumber { node } => {
                self.renumbered.send_replace(Some(Number { node: node.0 }));
                return;
            }
        };
        if let Some(to) = self.waiting().remove(&token) {
            // Who asked may not want to know any more.
            let _ = to.send(answer);
        }
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, oneshot::Sender<Answer>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
