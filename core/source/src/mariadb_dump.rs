//! Runs the statements that precede a dump from MariaDB: they end this cluster's previous dump, and
//! set the GTID position.
//!
//! MariaDB makes a new dump wait for the old one with the same server ID, but does not close the old
//! one's socket. If its node is frozen or cut off, commits and all logins then hang. `KILL CONNECTION`
//! does close the socket, and needs no privilege within one account. Other replicas may share that
//! account, so each dump holds a user-level lock by which the next one finds it.

use kingbus_binlog::gtid::{GtidSet, Uuid};

use crate::reply::{Answer, AnswerReader, Malformed};
use crate::setup::query;
use crate::{Failure, lease};

/// How long the previous dump may take to exit. It is shorter than the session's timeout.
const EXIT_S_MAX: u32 = 3;

#[derive(Debug)]
pub(crate) struct Preparation {
    step: Step,
    lock: String,
    position: GtidSet,
    reader: AnswerReader,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    FindPrevious,
    KillPrevious(u64),
    TakeLock,
    SetPosition,
}

/// What to do after a payload from the server.
pub(crate) enum Next {
    Wait,
    Send(Vec<u8>),
    Dump,
}

impl Preparation {
    /// Prepares a dump that skips the transactions in `executed`.
    pub(crate) fn new(cluster: Uuid, executed: &GtidSet) -> Preparation {
        Preparation {
            step: Step::FindPrevious,
            lock: lease::lock_name(cluster, ":dump"),
            position: executed.position(),
            reader: AnswerReader::default(),
        }
    }

    /// Returns the command of the current step.
    pub(crate) fn command(&self) -> Vec<u8> {
        query(&match self.step {
            Step::FindPrevious => lease::holder_query(&self.lock),
            Step::KillPrevious(id) => format!("KILL CONNECTION {id}"),
            Step::TakeLock => format!("SELECT GET_LOCK('{}', {EXIT_S_MAX})", self.lock),
            Step::SetPosition => format!(
                "SET @mariadb_slave_capability = 4, @slave_gtid_strict_mode = 1, \
                 @slave_connect_state = '{}'",
                self.position
            ),
        })
    }

    pub(crate) fn payload(&mut self, bytes: &[u8]) -> Result<Next, Failure> {
        let Some(answer) = self.reader.feed(bytes) else {
            return Ok(Next::Wait);
        };
        let answer =
            answer.map_err(|Malformed| "malformed response from the source before the dump")?;
        self.step = match (self.step, answer) {
            (Step::FindPrevious, answer) => {
                answer.number().map_or(Step::TakeLock, Step::KillPrevious)
            }
            // These fail if the dump has just ended, or if the source has no locks.
            (Step::KillPrevious(_), _) => Step::TakeLock,
            (Step::TakeLock, _) => Step::SetPosition,
            (Step::SetPosition, Answer::Refused(error)) => {
                return Err(format!("the source refused the GTID position: {error}").into());
            }
            (Step::SetPosition, Answer::Done | Answer::Rows(_)) => return Ok(Next::Dump),
        };
        Ok(Next::Send(self.command()))
    }
}
