//! Splits SQL into tokens in every way that a server might.
//!
//! Where a string or comment ends depends on the session's `sql_mode` and character set, and on the
//! server's flavor and version. A request can even change the first two as it runs.

/// Every supported server executes a comment with an earlier version.
const VERSION_MIN: &[u8] = b"50600";

/// Where one reading of the text is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Inside {
    Code,
    /// Until this closing quote.
    Quotes(u8),
    LineComment,
    Comment,
    /// A hint or a skipped versioned comment, which may continue after a `*/`.
    NestingComment,
}

/// A token, which is empty if the step only skips text; the length of the step; and where it ends.
pub(super) type Step<'a> = (&'a [u8], usize, Inside);

/// Returns the one or two ways to continue with `rest`. The token of a quoted text is its opening
/// quote.
pub(super) fn steps(inside: Inside, rest: &[u8]) -> [Option<Step<'_>>; 2] {
    let skip = |len, next| Some((&rest[..0], len, next));
    match (inside, rest) {
        (_, []) => [None, None],
        // In GBK, Big5 and Shift JIS, these can be the second byte of a character.
        (Inside::Code | Inside::Quotes(_), [0x80..=0xff, b'\\' | b'`' | b'[' | b']', ..]) => {
            [skip(1, inside), skip(2, inside)]
        }
        (Inside::Code, _) => in_code(rest),
        (Inside::Quotes(_), [b'\\', b'\\', ..]) => [skip(2, inside), None],
        (Inside::Quotes(b'\'' | b'"'), [b'\\', _, ..]) => [skip(1, inside), skip(2, inside)],
        (Inside::Quotes(end), _) if rest.starts_with(&[end, end]) => [skip(2, inside), None],
        (Inside::Quotes(end), _) if rest.starts_with(&[end]) => [skip(1, Inside::Code), None],
        (Inside::LineComment, [b'\n' | 0, ..]) => [skip(1, Inside::Code), None],
        (Inside::Comment, [b'*', b'/', ..]) => [skip(2, Inside::Code), None],
        (Inside::NestingComment, [b'*', b'/', ..]) => [skip(2, Inside::Code), skip(1, inside)],
        _ => [skip(1, inside), None],
    }
}

fn in_code(rest: &[u8]) -> [Option<Step<'_>>; 2] {
    let skip = |len, next| Some((&rest[..0], len, next));
    let token = |len, next| Some((&rest[..len], len, next));
    match rest {
        [quote @ (b'\'' | b'"' | b'`'), ..] => [token(1, Inside::Quotes(*quote)), None],
        // It quotes a name in MariaDB's MSSQL mode, and is otherwise a syntax error.
        [b'[', ..] => [token(1, Inside::Quotes(b']')), None],
        [b'#', ..] | [b'-', b'-', 0..=b' ', ..] => [skip(1, Inside::LineComment), None],
        [b'-', b'-', 0x7f..=0xff, ..] => [skip(1, Inside::LineComment), token(1, Inside::Code)],
        [b'/', b'*', b'!', after @ ..] => {
            let len = digits(after);
            let may_be_skipped = len > 5 || len == 5 && after[..len] >= *VERSION_MIN;
            let skipped = skip(3, Inside::NestingComment).filter(|_| may_be_skipped);
            [skip(3 + len, Inside::Code), skipped]
        }
        [b'/', b'*', b'M', b'!', after @ ..] => [
            skip(4 + digits(after), Inside::Code),
            skip(4, Inside::NestingComment),
        ],
        [b'/', b'*', b'+', ..] => [skip(3, Inside::NestingComment), None],
        [b'/', b'*', ..] => [skip(2, Inside::Comment), None],
        [b'*', b'/', b'*', ..] => [skip(2, Inside::Code), token(1, Inside::Code)],
        [b'*', b'/', ..] => [skip(2, Inside::Code), None],
        // Some character sets have white space outside ASCII.
        [0..=b' ' | 0x7f..=0xff, ..] => [skip(1, Inside::Code), None],
        // A keyword can follow `\N` or a number without a space.
        [b'\\', b'N', ..] => [token(2, Inside::Code), None],
        [b'0'..=b'9', after @ ..] | [b'e' | b'E', after @ ..] if digits(after) > 0 => {
            [token(1 + digits(after), Inside::Code), None]
        }
        [b'0'..=b'9', ..] => [token(1, Inside::Code), None],
        _ => [token(word(rest).len().max(1), Inside::Code), None],
    }
}

/// Returns the keyword or name at the start of the text.
pub(super) fn word(text: &[u8]) -> &[u8] {
    let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"_$".contains(byte);
    &text[..text.iter().take_while(is_part).count()]
}

fn digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}
