//! Names MariaDB's special encodings of string columns.

/// What the bytes of a string column stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Plain,
    Compressed,
    /// A table map shows these two as BINARY.
    Uuid,
    Inet,
}

impl Encoding {
    /// Returns the encoding and the length of a type that is stored as BINARY.
    pub fn of_type(name: &str) -> Option<(Encoding, u16)> {
        match name {
            "uuid" => Some((Encoding::Uuid, 16)),
            "inet4" => Some((Encoding::Inet, 4)),
            "inet6" => Some((Encoding::Inet, 16)),
            _ => None,
        }
    }

    pub fn is_shown_as_text(self) -> bool {
        matches!(self, Encoding::Uuid | Encoding::Inet)
    }
}
