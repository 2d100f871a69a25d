//! Parses statements, and rejects those that a MySQL version does not have.

use kingbus_source::Reply;

use super::commits::Work;
use super::{Server, SessionId, Version, error, rows, syntax_error};

/// A statement that the model does not implement. Only a real server can tell what it does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownStatement(pub String);

/// What a statement has to wait for, if anything, or its error or result.
pub(super) type Outcome = Result<Option<Work>, Reply>;

impl Server {
    /// Executes a statement on a connected session that is idle. Returns `None` if it has to wait.
    pub fn execute(&mut self, id: SessionId, sql: &str) -> Result<Option<Reply>, UnknownStatement> {
        assert!(self.is_idle(id), "the session is not ready");
        self.session(id).since_ms = self.now_ms;
        if let Some(Ok(reply) | Err(reply)) = self.query(id, sql) {
            return Ok(Some(reply));
        }
        let outcome = self
            .event_statement(id, sql)
            .or_else(|| self.dispatch(id, sql))
            .or_else(|| self.administration(id, sql))
            .ok_or_else(|| UnknownStatement(sql.to_owned()))?;
        Ok(match outcome {
            Ok(Some(work)) => self.begin_work(id, sql, work),
            Ok(None) => {
                self.settle();
                Some(Reply::Done)
            }
            Err(reply) => Some(reply),
        })
    }

    fn dispatch(&mut self, id: SessionId, sql: &str) -> Option<Outcome> {
        let (verb, rest) = sql.split_once(' ').unwrap_or((sql, ""));
        let argument = |prefix: &str, suffix: &str| rest.strip_prefix(prefix)?.strip_suffix(suffix);
        if let Some(outcome) = self.lock_statement(id, sql) {
            return Some(outcome);
        }
        if self.is_mariadb()
            && let Some(outcome) = self.mariadb_statement(id, sql)
        {
            return Some(outcome);
        }
        Some(match (verb, rest) {
            ("XA", _) => Ok(self.xa_statement(id, rest.split_once(' ')?.0)?),
            ("SET", _) => self.set_statement(id, rest)?,
            ("SHOW", _) => self.show(id, rest)?,
            ("KILL", _) => self
                .kill_statement(id, SessionId(rest.parse().ok()?))
                .map(|()| None),
            ("FLUSH", "LOCAL BINARY LOGS") => {
                self.check_clock(id, "a binlog file");
                self.require(id, "RELOAD").map(|()| Some(Work::Rotating))
            }
            ("BEGIN" | "COMMIT" | "ROLLBACK", "") => Ok(self.transaction(id, verb)),
            ("RESET", _) if rest.starts_with("PERSIST ") => self
                .reset_persisted(id, argument("PERSIST IF EXISTS ", "")?)
                .map(|()| None),
            ("START" | "STOP" | "RESET" | "CHANGE", _) => self.replication(id, verb, rest)?,
            ("DO", _) => {
                let name = argument("RELEASE_LOCK('", "')")?;
                self.user_locks
                    .retain(|one, holder| (one.as_str(), *holder) != (name, id));
                Ok(None)
            }
            ("SELECT", _) if rest.starts_with("GET_LOCK") => Err(self.get_lock(id, rest)?),
            ("SELECT", _) => {
                let member = argument("group_replication_set_as_primary('", "')")?
                    .parse()
                    .ok()?;
                let checked = self.require_group().and_then(|()| {
                    match self.has(id, "GROUP_REPLICATION_ADMIN") {
                        true => Ok(()),
                        false => Err(error(
                            1123,
                            "Can't initialize function; User needs GROUP_REPLICATION_ADMIN.",
                        )),
                    }
                });
                if let (Ok(()), Some(group)) = (&checked, &mut self.group) {
                    group.election = Some(member);
                }
                checked.map(|()| Some(Work::Electing))
            }
            _ => return None,
        })
    }

    /// Evaluates calls of `GET_LOCK()` that are joined by `OR`, and perhaps an `IS_USED_LOCK()` after them.
    /// None of them waits.
    fn get_lock(&mut self, id: SessionId, columns: &str) -> Option<Reply> {
        let mut columns = columns.split(", IS_USED_LOCK('");
        let mut is_taken = false;
        for call in columns.next()?.split(" OR ") {
            let (name, _) = call.strip_prefix("GET_LOCK('")?.split_once("', ")?;
            is_taken = *self.user_locks.entry(name.to_owned()).or_insert(id) == id;
            if is_taken {
                break;
            }
        }
        let mut row = vec![u8::from(is_taken).to_string()];
        if let Some(name) = columns.next() {
            row.push(self.user_locks.get(name.strip_suffix("')")?)?.0.to_string());
        }
        Some(rows(&["taken", "holder"][..row.len()], vec![row]))
    }

    fn transaction(&mut self, id: SessionId, verb: &str) -> Option<Work> {
        let session = self.session(id);
        session.is_in_transaction = verb == "BEGIN";
        session.wrote_ms.take_if(|_| verb == "ROLLBACK");
        match (verb, session.gtid_next) {
            ("COMMIT", Some(_)) => Some(Work::Flushing { holds_lock: true }),
            _ => session
                .wrote_ms
                .map(|_| Work::Flushing { holds_lock: false }),
        }
    }

    fn set_statement(&mut self, id: SessionId, rest: &str) -> Option<Outcome> {
        let (scope, assignments) = rest.split_once(' ')?;
        if let "GLOBAL" | "PERSIST" = scope {
            let (name, value) = assignments.split_once(" = ")?;
            if let "gtid_purged" | "gtid_slave_pos" = name {
                return self.set_gtids(id, value);
            }
            return Some(self.set(id, name, value, scope == "PERSIST"));
        }
        if assignments.contains("sql_log_bin")
            && let Err(denied) = self.require(id, "SYSTEM_VARIABLES_ADMIN")
        {
            return Some(Err(denied));
        }
        let session = self.session(id);
        for assignment in assignments.split(", ") {
            match (scope, assignment.split_once(" = ")?) {
                ("SESSION", ("timestamp", "DEFAULT")) => session.timestamp = None,
                ("SESSION", ("timestamp", seconds)) => {
                    session.timestamp = Some(seconds.parse().ok()?)
                }
                ("SESSION", ("lock_wait_timeout", seconds)) => {
                    session.lock_wait_ms = milliseconds(seconds)?
                }
                ("SESSION", ("wait_timeout", seconds)) => {
                    session.idle_ms_max = milliseconds(seconds)?
                }
                ("SESSION", ("gtid_next", gtid)) => {
                    session.gtid_next = unquoted(gtid)?.parse().ok()
                }
                ("SESSION", ("sql_log_bin", value)) => session.is_logged = value == "1",
                ("SESSION", ("time_zone" | "sql_mode" | "foreign_key_checks", _)) => {}
                // No model table has a generated column.
                ("SESSION", ("div_precision_increment" | "lc_time_names", _)) => {}
                ("SESSION", ("default_week_format" | "block_encryption_mode", _)) => {}
                _ => return None,
            }
        }
        Some(Ok(None))
    }

    fn show(&self, id: SessionId, rest: &str) -> Option<Outcome> {
        let has_new_terms = self.options.version >= Version::V8_4;
        let is_valid = match rest {
            "ENGINE INNODB STATUS" => {
                return Some(self.require(id, "PROCESS").and(Err(self.innodb_status())));
            }
            "MASTER STATUS" => !has_new_terms,
            "BINARY LOG STATUS" => has_new_terms,
            _ => self.has_keyword(rest.strip_suffix(" STATUS")?)?,
        };
        if !is_valid {
            return Some(Err(syntax_error()));
        }
        Some(
            self.require(id, "REPLICATION CLIENT")
                .and_then(|()| match rest {
                    "MASTER STATUS" | "BINARY LOG STATUS" => Ok(Some(Work::ReadingBinlogStatus)),
                    _ => Err(self.replica_status()),
                }),
        )
    }

    fn replication(&mut self, id: SessionId, verb: &str, rest: &str) -> Option<Outcome> {
        let (rest, channel) = match rest.rsplit_once(" FOR CHANNEL ") {
            Some((rest, name)) => (rest, Some(unquoted(name)?)),
            None => (rest, None),
        };
        let (keyword, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        if !self.has_keyword(keyword)? {
            return Some(Err(syntax_error()));
        }
        let channel = channel.as_deref();
        let threads = match (verb, rest) {
            ("RESET", "ALL") => return Some(self.remove_channels(id, channel).map(|()| None)),
            ("CHANGE", _) if rest.contains("_SSL_CA = ''") => {
                return Some(
                    self.clear_tls(id, channel.unwrap_or_default())
                        .map(|()| None),
                );
            }
            ("CHANGE", _) if !rest.contains("_HOST = ") => {
                let changed = self.change_options(id, channel.unwrap_or_default());
                return Some(changed.map(|()| None));
            }
            ("CHANGE", _) => {
                let option = |name| rest.split_once(name)?.1.split(", ").next();
                let (host, port) = (
                    unquoted(option("_HOST = ")?)?,
                    option("_PORT = ")?.parse().ok()?,
                );
                let user = option("_USER = ").and_then(unquoted);
                let name = channel.unwrap_or_default();
                let by_gtid = if self.is_mariadb() {
                    "_USE_GTID = slave_pos"
                } else {
                    "_AUTO_POSITION = "
                };
                let result = if rest.contains(by_gtid) {
                    self.change_source(id, name, (&host, port), user?)
                } else {
                    self.redirect(id, name, (&host, port), user)
                };
                if result.is_ok() && rest.contains("MASTER_DEMOTE_TO_SLAVE = 1") {
                    self.replicated.union(&self.logged);
                }
                return Some(result.map(|()| None));
            }
            ("START" | "STOP", "") => (true, true),
            ("START" | "STOP", "IO_THREAD") => (true, false),
            ("START" | "STOP", "SQL_THREAD") => (false, true),
            _ => return None,
        };
        Some(self.control(id, verb == "START", threads, channel))
    }

    /// Returns whether this version has a replication keyword, or `None` if no version has it.
    fn has_keyword(&self, keyword: &str) -> Option<bool> {
        match keyword {
            "SLAVE" | "MASTER" => Some(self.options.version < Version::V8_4),
            "REPLICA" | "REPLICATION" => Some(self.options.version > Version::V5_7),
            _ => None,
        }
    }
}

fn milliseconds(seconds: &str) -> Option<u64> {
    seconds.parse().ok().map(|seconds: u64| seconds * 1_000)
}

pub(super) fn unquoted(literal: &str) -> Option<String> {
    Some(
        literal
            .strip_prefix('\'')?
            .strip_suffix('\'')?
            .replace("''", "'"),
    )
}
