//! The port for operators.

use kingbus_api::limits::Limits;
use kingbus_api::search::{FoundTransaction, Sought};
use kingbus_api::status::Status;
use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::Spare;
use kingbus_log::members::MemberChange;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::consumers::ConsumerChange;
use kingbus_log::state::index::{BinlogFile, Row};
use kingbus_log::state::schemas::{NewSchemas, Schemas};
use kingbus_log::state::succession::{Server, SuccessionChange};
use kingbus_protocol::accounts::AccountChange;
use serde::{Deserialize, Serialize};

use crate::config::Conduct;

/// From the operator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AdminInput {
    /// What is going on?
    Status {
        /// For the answer.
        token: u64,
    },
    /// Follow this source from now on; None: follow none.
    SetSource {
        /// For the answer.
        token: u64,
        /// The source; its password sealed.
        definition: Option<SourceDefinition>,
    },
    /// Follow the source that is named, or pause.
    Follow {
        /// For the answer.
        token: u64,
        /// Whether to.
        follow: bool,
    },
    /// Change an account. Who is told `Refused` with a text that begins with `Operation` was understood, and
    /// the account does not allow it.
    ChangeAccount {
        /// For the answer.
        token: u64,
        /// The change.
        change: AccountChange,
    },
    /// Which binlog files are there?
    Files {
        /// For the answer.
        token: u64,
        /// Those that begin at this entry or later.
        from: Index,
    },
    /// Where is this transaction?
    Find {
        /// For the answer.
        token: u64,
        /// Which.
        sought: Sought,
    },
    /// Change the members, all of this in one step.
    ChangeMembers {
        /// For the answer.
        token: u64,
        /// Each of another node.
        changes: Vec<MemberChange>,
    },
    /// Forget everything before this binlog file.
    Purge {
        /// For the answer.
        token: u64,
        /// The file's name.
        to: String,
    },
    /// Have another voter lead.
    HandOver {
        /// For the answer.
        token: u64,
    },
    /// The configuration says this from now on. It has no answer.
    Configured {
        /// How much of the log to keep, unless the cluster has agreed on something.
        limits: Limits,
        /// What operators chose for this node.
        conduct: Conduct,
    },
    /// This node is to stop: if it leads, it has another voter lead first.
    StepDown {
        /// For the answer.
        token: u64,
    },
    /// Forget the binlog files that were ended by then.
    PurgeBefore {
        /// For the answer.
        token: u64,
        /// In seconds since 1970.
        unix_s: u64,
    },
    /// Change who can take the source's place, and when.
    ChangeSuccession {
        /// For the answer.
        token: u64,
        /// Not a switch.
        change: SuccessionChange,
    },
    /// A program that reads changes of rows says how far it is, or is gone.
    Consume {
        /// For the answer.
        token: u64,
        /// The change.
        change: ConsumerChange,
    },
    /// Have another server take the source's place.
    SwitchSource {
        /// For the answer.
        token: u64,
        /// Which; None: the best one.
        to: Option<Server>,
    },
    /// Binlog is not archived, for this reason, or it is again. It has no answer.
    Archive {
        /// Why not.
        trouble: Option<String>,
    },
    /// Have the whole cluster keep so much of the log; None: each leader as it is configured.
    SetLimits {
        /// For the answer.
        token: u64,
        /// What is purged by itself.
        limits: Option<Limits>,
    },
    /// Where is the history of the source's tables?
    Schemas {
        /// For the answer.
        token: u64,
    },
    /// Keep this history of the source's tables.
    SetSchemas {
        /// For the answer.
        token: u64,
        /// None: keep none any more.
        new: Option<NewSchemas>,
    },
    /// Answer to [`AdminEffect::Want`].
    Spares {
        /// Of the question.
        first: Index,
        /// What the archive has; None: it cannot be asked now.
        spares: Option<Vec<Spare>>,
    },
    /// This node's disk was replaced: it is to come back under a new number.
    Rejoin {
        /// For the answer.
        token: u64,
    },
}

/// To the operator.
#[derive(Clone, Debug, Serialize)]
pub enum AdminEffect {
    /// Answer to `Status`.
    Status {
        /// Of the question.
        token: u64,
        /// All there is to say.
        status: Box<Status>,
    },
    /// Answer to `Files`.
    Files {
        /// Of the question.
        token: u64,
        /// The first of them, in their order.
        files: Vec<ListedFile>,
        /// Where the next ones begin, if there are more.
        next: Option<Index>,
    },
    /// Answer to `Find`.
    Found {
        /// Of the question.
        token: u64,
        /// The transaction.
        found: Box<FoundTransaction>,
    },
    /// Answer to `Schemas`.
    Schemas {
        /// Of the question.
        token: u64,
        /// Where it is.
        schemas: Box<Schemas>,
    },
    /// Answer to all other requests: done on a majority.
    Done {
        /// Of the question.
        token: u64,
    },
    /// Answer to all other requests: not done.
    Refused {
        /// Of the question.
        token: u64,
        /// Why, and what to do.
        text: String,
    },
    /// No member has given these entries. Answer `Spares`, also where there is no archive.
    Want {
        /// For the answer.
        first: Index,
        /// Their binlog file.
        file: Box<BinlogFile>,
        /// The entries, ascending.
        rows: Vec<Row>,
    },
    /// Delete the log, in which nothing is applied, and start again as a node that joins.
    Renumber {
        /// Its number.
        node: NodeId,
    },
}

/// A binlog file of the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedFile {
    /// What the index says of it.
    pub file: BinlogFile,
    /// Its length, as far as the store has it.
    pub bytes: u64,
    /// The transactions in it.
    pub gtids: GtidSet,
    /// When the last of them was committed, in microseconds since 1970; None: not known.
    pub last_commit_us: Option<u64>,
}
