//! Stores a session's character set and its values of system variables.

use std::collections::BTreeMap;

use super::table::{Kind, Scope, Variable};
use crate::result::SqlError;

/// Longest value of a variable.
const VALUE_BYTES_MAX: usize = 4096;

/// The character set of a connection, which determines column lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Charset {
    /// Collation ID of text columns.
    pub(crate) collation: u16,
    /// Maximum bytes per character.
    pub(crate) bytes: u32,
    pub(crate) name: &'static str,
    pub(crate) collation_name: &'static str,
}

/// The character sets that a client may use, each with its default collation. All are
/// ASCII-compatible, so text is sent without conversion.
const CHARSETS: [(&str, u16, u32, &str); 27] = [
    ("utf8mb4", 255, 4, "utf8mb4_0900_ai_ci"),
    ("utf8mb3", 33, 3, "utf8mb3_general_ci"),
    ("latin1", 8, 1, "latin1_swedish_ci"),
    ("binary", 63, 1, "binary"),
    ("ascii", 11, 1, "ascii_general_ci"),
    ("big5", 1, 2, "big5_chinese_ci"),
    ("cp1250", 26, 1, "cp1250_general_ci"),
    ("cp1251", 51, 1, "cp1251_general_ci"),
    ("cp1256", 57, 1, "cp1256_general_ci"),
    ("cp1257", 59, 1, "cp1257_general_ci"),
    ("cp850", 4, 1, "cp850_general_ci"),
    ("cp852", 40, 1, "cp852_general_ci"),
    ("cp866", 36, 1, "cp866_general_ci"),
    ("cp932", 95, 2, "cp932_japanese_ci"),
    ("euckr", 19, 2, "euckr_korean_ci"),
    ("gb18030", 248, 4, "gb18030_chinese_ci"),
    ("gb2312", 24, 2, "gb2312_chinese_ci"),
    ("gbk", 28, 2, "gbk_chinese_ci"),
    ("greek", 25, 1, "greek_general_ci"),
    ("hebrew", 16, 1, "hebrew_general_ci"),
    ("koi8r", 7, 1, "koi8r_general_ci"),
    ("koi8u", 22, 1, "koi8u_general_ci"),
    ("latin2", 9, 1, "latin2_general_ci"),
    ("latin5", 30, 1, "latin5_turkish_ci"),
    ("latin7", 41, 1, "latin7_general_ci"),
    ("sjis", 13, 2, "sjis_japanese_ci"),
    ("tis620", 18, 1, "tis620_thai_ci"),
];

impl Charset {
    fn of(
        (name, collation, bytes, collation_name): (&'static str, u16, u32, &'static str),
    ) -> Charset {
        Charset {
            collation,
            bytes,
            name,
            collation_name,
        }
    }

    /// Returns the character set of the collation in a client's handshake.
    pub(crate) fn of_collation(collation: u8) -> Charset {
        let id = u16::from(collation);
        let default = CHARSETS.iter().find(|(_, default, ..)| *default == id);
        let (name, collation_name) = match collation {
            45 => ("utf8mb4", "utf8mb4_general_ci"),
            46 => ("utf8mb4", "utf8mb4_bin"),
            224..=247 => ("utf8mb4", "utf8mb4_unicode_ci"),
            76 | 83 | 192..=215 | 223 => ("utf8mb3", "utf8mb3_unicode_ci"),
            _ => default.map_or(("latin1", "latin1_swedish_ci"), |of| (of.0, of.3)),
        };
        let charset = Charset::named(name).expect("of the list");
        Charset {
            collation: id,
            collation_name,
            ..charset
        }
    }

    /// Looks up a character set by its name in SET NAMES.
    pub(crate) fn named(name: &str) -> Result<Charset, SqlError> {
        let wanted = match name.to_ascii_lowercase().as_str() {
            "utf8" => "utf8mb3".to_owned(),
            name => name.to_owned(),
        };
        match CHARSETS.into_iter().find(|(name, ..)| **name == wanted) {
            Some(found) => Ok(Charset::of(found)),
            None => {
                let text = format!("Unknown character set: '{name}'");
                Err(SqlError::new(1115, "42000", text))
            }
        }
    }
}

/// System variables that a client has set for its session.
#[derive(Debug, Default)]
pub(crate) struct SessionVariables(BTreeMap<&'static str, String>);

impl SessionVariables {
    /// Returns the session value, if set.
    pub(crate) fn get(&self, variable: &Variable) -> Option<&str> {
        self.0.get(variable.name).map(String::as_str)
    }

    /// Sets a variable, or resets it to the default with None.
    pub(crate) fn set(
        &mut self,
        variable: &'static Variable,
        value: Option<String>,
    ) -> Result<(), SqlError> {
        let name = variable.name;
        if variable.scope == Scope::Global {
            let text =
                format!("Variable '{name}' is a GLOBAL variable and should be set with SET GLOBAL");
            return Err(SqlError::new(1229, "HY000", text));
        }
        let Some(value) = value else {
            self.0.remove(name);
            return Ok(());
        };
        let value = match (variable.kind, value.to_ascii_uppercase().as_str()) {
            (Kind::Switch, "1" | "ON" | "TRUE") => "ON".to_owned(),
            (Kind::Switch, "0" | "OFF" | "FALSE") => "OFF".to_owned(),
            (Kind::Number, number) if number.parse::<u64>().is_ok() => number.to_owned(),
            (Kind::Text, _) if value.len() <= VALUE_BYTES_MAX => value,
            (Kind::Switch | Kind::Number | Kind::Text, _) => {
                let shown: String = value.chars().take(64).collect();
                let text = format!("Variable '{name}' can't be set to the value of '{shown}'");
                return Err(SqlError::new(1231, "42000", text));
            }
        };
        self.0.insert(name, value);
        Ok(())
    }

    /// Returns the total size of the values.
    pub(crate) fn bytes(&self) -> usize {
        self.0.values().map(String::len).sum()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}
