//! Searches binlog files, which have no index, for a transaction.

use std::sync::Arc;

use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_base::types::Index;
use kingbus_binlog::event::listing::Listing;
use kingbus_binlog::event::{Query, kind};
use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::{Manifest, Piece, Splitter, Transaction};
use crate::error::FileError;

/// Scans an archived file for a transaction, with the same result as a search of the node's log.
#[derive(Debug)]
pub struct Lookup {
    search_key: SearchKey,
    file: Arc<Manifest>,
    splitter: Splitter,
    before: GtidSet,
    transactions: u64,
    /// How many statements the open transaction has had, unless it has had any other event after its GTID.
    statements: Option<u32>,
}

impl Lookup {
    pub fn new(search_key: SearchKey, file: Arc<Manifest>) -> Lookup {
        Lookup {
            search_key,
            before: file.before.to_set(),
            file,
            splitter: Splitter::default(),
            transactions: 0,
            statements: None,
        }
    }

    /// Consumes the next bytes. In the result, `is_first` means that the file has no transaction
    /// before the requested time.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<FoundTransaction>, Box<FileError>> {
        let mut found = None;
        self.splitter.take(bytes, |piece| {
            if piece.begins().is_some() {
                self.statements = Some(0);
            } else if piece.offset == 0 {
                let statements = self.statements.filter(|_| piece.head.kind == kind::QUERY);
                self.statements = statements.map(|count| count.saturating_add(1));
            }
            let Some(done) = piece
                .transaction
                .filter(|_| piece.commits && found.is_none())
            else {
                return Ok(());
            };
            self.transactions += 1;
            let scn = self.file.scn_of(self.transactions);
            let is_it = match self.search_key {
                SearchKey::Gtid(gtid) => done.gtid == gtid,
                SearchKey::Time(us) => done.committed_us >= us,
                SearchKey::Scn(search_key) => search_key.number() == scn.number(),
            };
            found = is_it.then(|| FoundTransaction {
                scn,
                entry: Index(0),
                before: self.before.clone(),
                gtid: done.gtid,
                file: self.file.name.clone(),
                position: done.position,
                bytes: piece.end() - done.position,
                committed_us: done.committed_us,
                server_id: piece.head.server_id,
                is_first: matches!(self.search_key, SearchKey::Time(_)) && self.transactions == 1,
                is_empty: self.statements == Some(2) && done.gtid.tsid.domain().is_none(),
            });
            self.before.add(done.gtid);
            Ok(())
        })?;
        Ok(found)
    }
}

/// Scans one file for statements that contain a text. Case, backticks and differences in white
/// space are ignored, because the source rewrites statements such as DROP TABLE. A table is found
/// whether or not the text or the statement names its schema, or has optional words such as `IF EXISTS`.
#[derive(Debug)]
pub struct TextSearch {
    pattern: Pattern,
    splitter: Splitter,
    listing: Listing,
    /// The last completed transaction.
    last: Option<Gtid>,
    /// The last matching transaction.
    matched: Option<Gtid>,
}

/// A transaction that contains the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    pub transaction: Transaction,
    /// The previous transaction in the file.
    pub previous: Option<Gtid>,
    /// Its first matching statement, as SHOW BINLOG EVENTS prints it.
    pub statement: String,
}

impl TextSearch {
    pub fn new(text: &str) -> TextSearch {
        TextSearch {
            pattern: Pattern {
                text: plain(text),
                is_whole_words: false,
            },
            splitter: Splitter::default(),
            listing: Listing::default(),
            last: None,
            matched: None,
        }
    }

    /// Makes `users` no longer match `users_tmp`.
    pub fn whole_words(mut self, is_on: bool) -> TextSearch {
        self.pattern.is_whole_words = is_on;
        self
    }

    /// Consumes the next bytes and calls `found` for each match.
    pub fn take(
        &mut self,
        bytes: &[u8],
        mut found: impl FnMut(Match),
    ) -> Result<(), Box<FileError>> {
        self.splitter.take(bytes, |piece| {
            if piece.head.kind == kind::FORMAT_DESCRIPTION {
                self.listing.describe(piece.bytes);
            }
            let Some(&transaction) = piece.transaction else {
                return Ok(());
            };
            if self.matched != Some(transaction.gtid)
                && let Some(statement) = statement_with(&self.pattern, piece, &mut self.listing)
            {
                self.matched = Some(transaction.gtid);
                found(Match {
                    transaction,
                    previous: self.last,
                    statement,
                });
            }
            if piece.commits {
                self.last = Some(transaction.gtid);
            }
            Ok(())
        })
    }
}

#[derive(Debug)]
struct Pattern {
    text: String,
    is_whole_words: bool,
}

impl Pattern {
    fn matches(&self, statement: &str) -> bool {
        let statement = plain(statement);
        self.is_found(&self.text, &statement)
            || self.is_found(
                &without_optional_words(&self.text),
                &without_optional_words(&statement),
            )
    }

    fn is_found(&self, text: &str, statement: &str) -> bool {
        let schema = statement
            .strip_prefix("use ")
            .and_then(|rest| rest.split_once("; "));
        let in_schema =
            |(schema, _)| self.is_in(&without_qualifiers(text, Some(schema)), statement);
        self.is_in(text, statement)
            || statement.contains('.') && self.is_in(text, &without_qualifiers(statement, None))
            || text.contains('.') && schema.is_some_and(in_schema)
    }

    fn is_in(&self, text: &str, statement: &str) -> bool {
        let joins =
            |left: &str, right: &str| left.ends_with(is_in_name) && right.starts_with(is_in_name);
        statement.match_indices(text).any(|(at, _)| {
            let (before, after) = (&statement[..at], &statement[at + text.len()..]);
            !self.is_whole_words || !joins(before, text) && !joins(text, after)
        })
    }
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | '$')
}

/// Removes `SCHEMA.` before names: this schema, or any.
fn without_qualifiers(text: &str, schema: Option<&str>) -> String {
    let pieces = text.split_inclusive('.').map(|piece| {
        let Some(name) = piece.strip_suffix('.') else {
            return piece;
        };
        let rest = name.trim_end_matches(is_in_name);
        match schema.is_none_or(|schema| schema == &name[rest.len()..]) {
            true => rest,
            false => piece,
        }
    });
    pieces.collect()
}

fn statement_with(pattern: &Pattern, piece: &Piece<'_>, listing: &mut Listing) -> Option<String> {
    let has = |statement: &String| statement != "BEGIN" && pattern.matches(statement);
    let is_begin =
        || Query::parse(piece.bytes, piece.checksum).is_ok_and(|query| query.statement == b"BEGIN");
    match piece.head.kind {
        _ if piece.offset > 0 => None,
        kind::QUERY if is_begin() => None,
        kind::QUERY | kind::ROWS_QUERY | kind::QUERY_COMPRESSED | kind::ANNOTATE_ROWS => {
            Some(listing.describe(piece.bytes).info).filter(has)
        }
        kind::TRANSACTION_PAYLOAD => {
            let statements = listing
                .inside(piece.bytes)
                .filter(|row| matches!(row.kind, "Query" | "Rows_query"));
            statements.map(|row| row.info).find(has)
        }
        _ => None,
    }
}

fn plain(text: &str) -> String {
    let text = text.replace('`', "").to_lowercase();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn without_optional_words(plain: &str) -> String {
    plain
        .replace("table if exists ", "table ")
        .replace("database if exists ", "database ")
        .replace("truncate table ", "truncate ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_matched_by_its_whole_name_with_or_without_its_schema() {
        for (text, statement, matches) in [
            (
                "drop table users",
                "DROP TABLE `shop`.`users` /* x */",
                true,
            ),
            (
                "drop table users",
                "use `shop`; DROP TABLE `users_tmp`",
                false,
            ),
            (
                "drop table shop.users",
                "use `shop`; DROP TABLE `users`",
                true,
            ),
            (
                "drop table shop.users",
                "use `test`; DROP TABLE `users`",
                false,
            ),
            (
                "drop table shop.users",
                "use `shop`; DROP TABLE `test`.`users`",
                false,
            ),
            ("DROP TABLE t", "DROP TABLE IF EXISTS `t` /* x */", true),
            ("TRUNCATE TABLE t", "use `d`; truncate t", true),
            ("TRUNCATE TABLE", "use `d`; TRUNCATE TABLE t", true),
            ("id = 1", "DELETE FROM t WHERE id = 12", false),
        ] {
            let pattern = TextSearch::new(text).whole_words(true).pattern;
            assert_eq!(pattern.matches(statement), matches, "{text}: {statement}");
        }
        assert!(
            TextSearch::new("table use")
                .pattern
                .matches("DROP TABLE users")
        );
    }
}
