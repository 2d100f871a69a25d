//! Parses the options of tables and databases, and partitioning.

use kingbus_base::sql::Token;

use super::Alteration;
use crate::charsets::{charset_of, is_generic_collation};
use crate::cursor::Cursor;

/// Table options that take one value and affect neither columns nor keys.
const NEUTRAL_OPTIONS: &str = "AUTO_INCREMENT,AUTOEXTEND_SIZE,AVG_ROW_LENGTH,CHECKSUM,COMMENT,\
    COMPRESSION,CONNECTION,DATA DIRECTORY,DELAY_KEY_WRITE,ENCRYPTION,ENGINE_ATTRIBUTE,\
    INDEX DIRECTORY,INSERT_METHOD,KEY_BLOCK_SIZE,MAX_ROWS,MIN_ROWS,PACK_KEYS,PASSWORD,ROW_FORMAT,\
    SECONDARY_ENGINE,SECONDARY_ENGINE_ATTRIBUTE,STATS_AUTO_RECALC,STATS_PERSISTENT,\
    STATS_SAMPLE_PAGES,STORAGE,TABLE_CHECKSUM,TABLESPACE,\
    ENCRYPTED,ENCRYPTION_KEY_ID,PAGE_CHECKSUM,PAGE_COMPRESSED,PAGE_COMPRESSION_LEVEL,SEQUENCE,TRANSACTIONAL";

pub(super) const CHARSET: [&str; 3] = ["CHARACTER SET", "CHAR SET", "CHARSET"];

/// The character set that a statement gives to a table or a database.
#[derive(Clone, Debug)]
pub(crate) enum CharsetOption {
    Default,
    Named(String),
}

impl CharsetOption {
    pub(crate) fn resolve(&self, default: Option<&str>) -> Option<String> {
        match self {
            CharsetOption::Default => default.map(str::to_owned),
            CharsetOption::Named(name) => Some(name.clone()),
        }
    }
}

impl<'a> Alteration<'a> {
    /// Consumes a table option, and returns whether there was one.
    pub(super) fn table_option(&mut self, at: &mut Cursor<'a>) -> Option<bool> {
        if at.take("ENGINE") {
            self.engine = Some(at.value()?.name()?);
        } else if at.take("UNION") {
            at.symbol('=');
            at.group()?;
        } else if NEUTRAL_OPTIONS.split(',').any(|option| at.take(option)) {
            at.value()?;
        } else if at.take("WITH SYSTEM VERSIONING") {
            self.is_versioned = true;
        } else if !at.take("START TRANSACTION") && !engine_option(at) {
            at.take("DEFAULT");
            let is_charset = charset(at, &mut self.charset)?;
            self.sets_collation |= is_charset;
            return Some(is_charset);
        }
        Some(true)
    }

    /// Consumes the partitioning clause, if any.
    pub(super) fn partitioning(&mut self, at: &mut Cursor<'a>) -> Option<()> {
        if at.take("REMOVE PARTITIONING") {
            self.is_partitioned = Some(false);
        }
        while at.take_any(&["PARTITION BY", "SUBPARTITION BY"]) {
            self.is_partitioned = Some(true);
            if at.take("SYSTEM_TIME") {
                while at.pass() {}
                break;
            }
            at.take("LINEAR");
            at.require(&["KEY", "HASH", "RANGE", "LIST"])?;
            at.take_any(&["COLUMNS", "FIELDS"]);
            if at.take("ALGORITHM") {
                at.value()?;
            }
            at.group()?;
            partitions(at)?;
        }
        Some(())
    }
}

/// Consumes an option of a MariaDB storage engine, as `SHOW CREATE TABLE` prints it.
pub(super) fn engine_option(at: &mut Cursor<'_>) -> bool {
    let [Token::Name(_), Token::Symbol('='), _, rest @ ..] = at.0 else {
        return false;
    };
    at.0 = rest;
    true
}

/// Consumes the number and the definitions of partitions. Both are optional.
fn partitions(at: &mut Cursor<'_>) -> Option<()> {
    if at.take_any(&["PARTITIONS", "SUBPARTITIONS"]) {
        at.value()?;
    }
    at.group()
        .map_or(Some(()), |mut list| list.require(&["PARTITION"]))
}

/// Consumes an operation on partitions that keeps all rows, and returns whether there was one.
pub(super) fn partition_maintenance(at: &mut Cursor<'_>) -> Option<bool> {
    let no_binlog = ["NO_WRITE_TO_BINLOG", "LOCAL"];
    let on_list = [
        "ANALYZE PARTITION",
        "CHECK PARTITION",
        "COALESCE PARTITION",
        "OPTIMIZE PARTITION",
        "REBUILD PARTITION",
        "REORGANIZE PARTITION",
        "REPAIR PARTITION",
    ];
    if at.take("ADD PARTITION") {
        at.take_any(&no_binlog);
        partitions(at)?;
    } else if at.take_any(&on_list) {
        at.take_any(&no_binlog);
        while !at.0.is_empty() && at.value().map(|_| at.symbol(','))? {}
        while at.take_any(&["QUICK", "EXTENDED", "USE_FRM"]) {}
        if at.take("INTO") {
            partitions(at)?;
        }
    } else if at.take_any(&["SECONDARY_LOAD", "SECONDARY_UNLOAD"]) {
        if at.take("PARTITION") {
            at.group()?;
        }
    } else {
        return Some(false);
    }
    Some(true)
}

/// Consumes a character set or a collation, and returns whether there was one.
pub(super) fn charset(at: &mut Cursor<'_>, option: &mut Option<CharsetOption>) -> Option<bool> {
    if !at.take("COLLATE") && !at.take_any(&CHARSET) {
        return Some(false);
    }
    let value = at.value()?;
    if value.name().is_some_and(is_generic_collation) {
        return Some(true);
    }
    *option = Some(match value.is("DEFAULT") {
        true => CharsetOption::Default,
        false => CharsetOption::Named(charset_of(value.name()?)),
    });
    Some(true)
}

/// Parses an optional database name and the options after it. Returns the character set among them.
pub(crate) fn database_charset(mut at: Cursor<'_>) -> Option<Option<CharsetOption>> {
    let options = |mut at: Cursor<'_>| {
        let mut option = None;
        while !at.0.is_empty() {
            at.take("DEFAULT");
            if !charset(&mut at, &mut option)? {
                at.require(&["ENCRYPTION", "READ ONLY", "COMMENT"])?;
                at.value()?;
            }
        }
        Some(option)
    };
    options(at).or_else(|| at.name().and_then(|_| options(at)))
}
