//! Keeps the sign of a negative zero in a dump's rows. The tool prints `-0`, which the server takes for an
//! integer.

/// Follows one `INSERT` statement, in pieces of any size.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Zeros {
    #[default]
    Other,
    /// A value may start here.
    Start,
    Minus,
    Zero,
    /// Until this closing quote.
    Quoted(u8),
    Escape,
}

impl Zeros {
    /// Appends the bytes, with an exponent after each `-0`.
    pub(super) fn take(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let mut copied = 0;
        for (at, &byte) in bytes.iter().enumerate() {
            if *self == Zeros::Zero && matches!(byte, b',' | b')') {
                out.extend_from_slice(&bytes[copied..at]);
                out.extend_from_slice(b"e0");
                copied = at;
            }
            *self = match (*self, byte) {
                (Zeros::Escape, _) => Zeros::Quoted(b'\''),
                (Zeros::Quoted(b'\''), b'\\') => Zeros::Escape,
                (Zeros::Quoted(end), _) if byte == end => Zeros::Other,
                (Zeros::Quoted(_), _) => *self,
                (_, b'\'' | b'`') => Zeros::Quoted(byte),
                (_, b',' | b'(') => Zeros::Start,
                (Zeros::Start, b'-') => Zeros::Minus,
                (Zeros::Minus, b'0') => Zeros::Zero,
                _ => Zeros::Other,
            };
        }
        out.extend_from_slice(&bytes[copied..]);
    }
}
