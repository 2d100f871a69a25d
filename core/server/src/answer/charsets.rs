//! Implements SHOW CHARACTER SET and SHOW COLLATION, which some drivers run at each login.

use mysql_common::collations::{Collation, CollationId, PadAttribute};

use super::SessionState;
use super::columns::{Row, long, short, text};
use crate::result::ResultSet;

/// MySQL's character sets and their descriptions.
const CHARSETS: [(&str, &str); 41] = [
    ("armscii8", "ARMSCII-8 Armenian"),
    ("ascii", "US ASCII"),
    ("big5", "Big5 Traditional Chinese"),
    ("binary", "Binary pseudo charset"),
    ("cp1250", "Windows Central European"),
    ("cp1251", "Windows Cyrillic"),
    ("cp1256", "Windows Arabic"),
    ("cp1257", "Windows Baltic"),
    ("cp850", "DOS West European"),
    ("cp852", "DOS Central European"),
    ("cp866", "DOS Russian"),
    ("cp932", "SJIS for Windows Japanese"),
    ("dec8", "DEC West European"),
    ("eucjpms", "UJIS for Windows Japanese"),
    ("euckr", "EUC-KR Korean"),
    ("gb18030", "China National Standard GB18030"),
    ("gb2312", "GB2312 Simplified Chinese"),
    ("gbk", "GBK Simplified Chinese"),
    ("geostd8", "GEOSTD8 Georgian"),
    ("greek", "ISO 8859-7 Greek"),
    ("hebrew", "ISO 8859-8 Hebrew"),
    ("hp8", "HP West European"),
    ("keybcs2", "DOS Kamenicky Czech-Slovak"),
    ("koi8r", "KOI8-R Relcom Russian"),
    ("koi8u", "KOI8-U Ukrainian"),
    ("latin1", "cp1252 West European"),
    ("latin2", "ISO 8859-2 Central European"),
    ("latin5", "ISO 8859-9 Turkish"),
    ("latin7", "ISO 8859-13 Baltic"),
    ("macce", "Mac Central European"),
    ("macroman", "Mac West European"),
    ("sjis", "Shift-JIS Japanese"),
    ("swe7", "7bit Swedish"),
    ("tis620", "TIS620 Thai"),
    ("ucs2", "UCS-2 Unicode"),
    ("ujis", "EUC-JP Japanese"),
    ("utf16", "UTF-16 Unicode"),
    ("utf16le", "UTF-16LE Unicode"),
    ("utf32", "UTF-32 Unicode"),
    ("utf8mb3", "UTF-8 Unicode"),
    ("utf8mb4", "UTF-8 Unicode"),
];

/// Exclusive upper bound of MySQL's collation IDs.
const COLLATION_IDS_END: u16 = 1024;

impl SessionState {
    pub(super) fn charsets(&self) -> ResultSet {
        let defaults: Vec<_> = collations().filter(Collation::is_default).collect();
        let rows = CHARSETS.iter().map(|(name, description)| {
            let default = defaults.iter().find(|default| default.charset() == *name);
            let default = default.expect("each has one");
            let (collation, bytes) = (default.collation(), default.max_len().to_string());
            row([name, description, collation, &bytes])
        });
        self.table(
            &[
                ("Charset", text(64)),
                ("Description", text(2048)),
                ("Default collation", text(64)),
                ("Maxlen", short(10)),
            ],
            rows.collect(),
        )
    }

    pub(super) fn collations(&self) -> ResultSet {
        let mut all: Vec<_> = collations().collect();
        // As MySQL compares names: `_` comes after the letters.
        all.sort_by_key(|one| one.collation().to_ascii_uppercase());
        let yes = |is: bool| if is { "Yes" } else { "" };
        let rows = all.iter().map(|one| {
            let padding = match one.padding() {
                PadAttribute::PadSpace => "PAD SPACE",
                PadAttribute::PadZero => "NO PAD",
            };
            let id = (one.id() as u16).to_string();
            let (default, compiled) = (yes(one.is_default()), yes(one.is_compiled()));
            let sort_len = one.sort_len().to_string();
            row([
                one.collation(),
                one.charset(),
                &id,
                default,
                compiled,
                &sort_len,
                padding,
            ])
        });
        self.table(
            &[
                ("Collation", text(64)),
                ("Charset", text(64)),
                ("Id", long(20)),
                ("Default", text(3)),
                ("Compiled", text(3)),
                ("Sortlen", short(10)),
                ("Pad_attribute", text(9)),
            ],
            rows.collect(),
        )
    }
}

fn collations() -> impl Iterator<Item = Collation<'static>> {
    let ids = (1..COLLATION_IDS_END).map(CollationId::from);
    ids.filter(|id| *id != CollationId::UNKNOWN_COLLATION_ID)
        .map(Collation::resolve)
}

fn row<const N: usize>(values: [&str; N]) -> Row {
    values.map(|value| Some(value.to_owned())).into()
}
