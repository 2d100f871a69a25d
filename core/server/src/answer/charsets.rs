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

/// MySQL 5.7 has no collation with a higher ID.
const COLLATION_ID_MAX_5_7: u16 = 250;

impl SessionState {
    /// Returns the name that the source's version has for a character set or a default collation.
    pub(super) fn charset_name(&self, name: &str) -> String {
        match (self.is_before_8_0(), name) {
            (true, "utf8mb4_0900_ai_ci") => "utf8mb4_general_ci".to_owned(),
            (true, _) => name.replace("utf8mb3", "utf8"),
            (false, _) => name.to_owned(),
        }
    }

    pub(super) fn charsets(&self) -> ResultSet {
        let rows = self.default_collations().into_iter().map(|default| {
            let known = CHARSETS.iter().find(|(name, _)| *name == default.charset());
            let (name, description) = known.expect("every character set is listed");
            let (name, collation) = (
                self.charset_name(name),
                self.charset_name(default.collation()),
            );
            row([
                &name,
                description,
                &collation,
                &default.max_len().to_string(),
            ])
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
        let mut all: Vec<_> = self.all_collations().collect();
        if self.is_before_8_0() {
            let defaults = self.default_collations();
            all.sort_by_key(|one| {
                defaults
                    .iter()
                    .position(|default| default.charset() == one.charset())
            });
        } else {
            // As MySQL compares names: `_` comes after the letters.
            all.sort_by_key(|one| one.collation().to_ascii_uppercase());
        }
        let columns = [
            ("Collation", text(64)),
            ("Charset", text(64)),
            ("Id", long(20)),
            ("Default", text(3)),
            ("Compiled", text(3)),
            ("Sortlen", short(10)),
            ("Pad_attribute", text(9)),
        ];
        let count = columns.len() - usize::from(self.is_before_8_0());
        let yes = |is: bool| if is { "Yes" } else { "" };
        let rows = all.iter().map(|one| {
            let padding = match one.padding() {
                PadAttribute::PadSpace => "PAD SPACE",
                PadAttribute::PadZero => "NO PAD",
            };
            let mut row = row([
                &self.charset_name(one.collation()),
                &self.charset_name(one.charset()),
                &(one.id() as u16).to_string(),
                yes(self.is_default(one)),
                yes(one.is_compiled()),
                &one.sort_len().to_string(),
                padding,
            ]);
            row.truncate(count);
            row
        });
        self.table(&columns[..count], rows.collect())
    }

    /// Returns the default collation of each character set, in the order in which the source lists
    /// them: by ID before 8.0, and by name since.
    fn default_collations(&self) -> Vec<Collation<'static>> {
        let mut defaults: Vec<_> = self
            .all_collations()
            .filter(|one| self.is_default(one))
            .collect();
        if !self.is_before_8_0() {
            defaults.sort_by(|a, b| a.charset().cmp(b.charset()));
        }
        defaults
    }

    fn is_default(&self, collation: &Collation<'_>) -> bool {
        collation.is_default()
            || self.is_before_8_0() && collation.collation() == "utf8mb4_general_ci"
    }

    /// Returns the collations of the source's version, ordered by ID.
    fn all_collations(&self) -> impl Iterator<Item = Collation<'static>> {
        let ids = (1..COLLATION_IDS_END).map(CollationId::from);
        let known = ids
            .filter(|id| *id != CollationId::UNKNOWN_COLLATION_ID)
            .map(Collation::resolve);
        let is_in_5_7 = |one: &Collation<'_>| {
            one.id() as u16 <= COLLATION_ID_MAX_5_7 && !one.collation().ends_with("_tolower_ci")
        };
        known.filter(move |one| !self.is_before_8_0() || is_in_5_7(one))
    }
}

fn row<const N: usize>(values: [&str; N]) -> Row {
    values.map(|value| Some(value.to_owned())).into()
}
