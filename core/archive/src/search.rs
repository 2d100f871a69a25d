//! Looks for a transaction in binlog files, which have no index.

use std::sync::Arc;

use kingbus_api::search::{FoundTransaction, Sought};
use kingbus_base::types::Index;
use kingbus_binlog::event::listing::Listing;
use kingbus_binlog::event::{Query, kind};
use kingbus_binlog::gtid::{Gtid, GtidSet};

use super::{Manifest, Piece, Splitter, Transaction};

/// Looks through an archived file as the node looks through its log.
#[derive(Debug)]
pub struct Lookup {
    sought: Sought,
    file: Arc<Manifest>,
    splitter: Splitter,
    before: GtidSet,
    transactions: u64,
}

impl Lookup {
    /// For this, in that file.
    pub fn new(sought: Sought, file: Arc<Manifest>) -> Lookup {
        Lookup {
            sought,
            before: file.before.clone(),
            file,
            splitter: Splitter::default(),
            transactions: 0,
        }
    }

    /// Takes the next bytes. `is_first` of what is found says that the file has nothing from before the time.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<FoundTransaction>, String> {
        let mut found = None;
        self.splitter.take(bytes, |piece| {
            let Some(done) = piece
                .transaction
                .filter(|_| piece.commits && found.is_none())
            else {
                return Ok(());
            };
            self.transactions += 1;
            let scn = self.file.scn_of(self.transactions);
            let is_it = match self.sought {
                Sought::Gtid(gtid) => done.gtid == gtid,
                Sought::Time(us) => done.committed_us >= us,
                Sought::Scn(sought) => sought.number() == scn.number(),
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
                is_first: matches!(self.sought, Sought::Time(_)) && self.transactions == 1,
            });
            self.before.add(done.gtid);
            Ok(())
        })?;
        Ok(found)
    }
}

/// Looks through one file for statements with a text. Case, backticks and the kind of white space do not
/// count: the source rewrites statements such as DROP TABLE.
#[derive(Debug)]
pub struct TextSearch {
    text: String,
    splitter: Splitter,
    listing: Listing,
    /// The transaction that ended last.
    last: Option<Gtid>,
    /// The one that matched last.
    matched: Option<Gtid>,
}

/// A transaction that has the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    /// The transaction.
    pub transaction: Transaction,
    /// The one before it in the file.
    pub previous: Option<Gtid>,
    /// Its first statement with the text, as SHOW BINLOG EVENTS has it.
    pub statement: String,
}

impl TextSearch {
    /// For this text.
    pub fn new(text: &str) -> TextSearch {
        TextSearch {
            text: plain(text),
            splitter: Splitter::default(),
            listing: Listing::default(),
            last: None,
            matched: None,
        }
    }

    /// Takes the next bytes.
    pub fn take(&mut self, bytes: &[u8], mut found: impl FnMut(Match)) -> Result<(), String> {
        self.splitter.take(bytes, |piece| {
            if piece.head.kind == kind::FORMAT_DESCRIPTION {
                self.listing.describe(piece.bytes);
            }
            let Some(&transaction) = piece.transaction else {
                return Ok(());
            };
            if self.matched != Some(transaction.gtid)
                && let Some(statement) = statement_with(&self.text, piece, &mut self.listing)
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

fn statement_with(text: &str, piece: &Piece<'_>, listing: &mut Listing) -> Option<String> {
    let has = |statement: &String| statement != "BEGIN" && plain(statement).contains(text);
    let is_begin =
        || Query::parse(piece.bytes, piece.checksum).is_ok_and(|query| query.statement == b"BEGIN");
    match piece.head.kind {
        _ if piece.offset > 0 => None,
        kind::QUERY if is_begin() => None,
        kind::QUERY | kind::ROWS_QUERY => Some(listing.describe(piece.bytes).info).filter(has),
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
