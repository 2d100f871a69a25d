//! Moves the statement that sets a dump's GTIDs from its start to its end.
//!
//! Otherwise a server whose load is interrupted claims every transaction, and looks fit for a promotion.

use std::borrow::Cow;

use memchr::memmem;

use crate::tools::Dump;

/// The header ends within this many bytes.
const HEADER_BYTES_MAX: usize = 4 << 20;

const STATEMENT_STARTS: [&str; 2] = [
    "\nSET @@GLOBAL.GTID_PURGED=",
    "\nSET GLOBAL gtid_slave_pos=",
];

/// A filter between a dump and the client that loads it.
pub struct DeferredGtids {
    /// `None` once it has been passed on.
    header: Option<Vec<u8>>,
    statement: Vec<u8>,
}

impl Default for DeferredGtids {
    fn default() -> DeferredGtids {
        DeferredGtids {
            header: Some(Vec::new()),
            statement: Vec::new(),
        }
    }
}

impl DeferredGtids {
    /// Takes the next bytes of the dump, and returns those for the client.
    pub fn take<'a>(&mut self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(mut header) = self.header.take() else {
            return bytes.into();
        };
        header.extend_from_slice(bytes);
        let end = memmem::find(&header, Dump::FIRST_DATABASE.as_bytes());
        if end.is_none() && header.len() < HEADER_BYTES_MAX {
            self.header = Some(header);
            return Cow::default();
        }
        let searched = &header[..end.unwrap_or(header.len())];
        let mut starts = STATEMENT_STARTS.iter();
        if let Some(from) = starts.find_map(|start| memmem::find(searched, start.as_bytes()))
            && let Some(len) = memmem::find(&searched[from..], b"';")
        {
            self.statement = header.drain(from..from + len + 2).collect();
        }
        header.into()
    }

    /// Returns the statement, for a dump that has ended well.
    pub fn finish(self) -> Vec<u8> {
        [self.header.unwrap_or_default(), self.statement].concat()
    }
}

#[test]
fn only_the_statement_in_the_header_is_moved() {
    let data = format!(
        "{}`d`\nSET @@GLOBAL.GTID_PURGED='other';\n",
        Dump::FIRST_DATABASE
    );
    for statement in [
        "\nSET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ 'a:1-5,\nb:1';",
        "\nSET GLOBAL gtid_slave_pos='0-1-5';",
        "",
    ] {
        let dump = format!("-- dump{statement}\nSET a = 'b';{data}");
        let (mut filter, mut loaded) = (DeferredGtids::default(), Vec::new());
        for part in dump.as_bytes().chunks(5) {
            loaded.extend_from_slice(&filter.take(part));
        }
        assert_eq!(loaded, format!("-- dump\nSET a = 'b';{data}").as_bytes());
        assert_eq!(filter.finish(), statement.as_bytes());
    }
}
