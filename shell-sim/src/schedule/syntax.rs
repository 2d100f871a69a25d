//! Declares the words of a schedule once, for both parsing and printing.

use std::fmt;
use std::iter::Peekable;
use std::str::SplitWhitespace;

use super::suggestions::unknown;

/// The remaining words of a line.
pub type Words<'a> = Peekable<SplitWhitespace<'a>>;

/// What is wrong with a line of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("the line ends before the {0}")]
    Missing(&'static str),
    #[error("'{0}' is not a number")]
    NotANumber(String),
    #[error("found '{found}', expected '{expected}'")]
    Unexpected {
        found: String,
        expected: &'static str,
    },
    #[error("unexpected '{0}' at the end of the line")]
    Trailing(String),
    #[error("{}", unknown(noun, name, known))]
    Unknown {
        noun: &'static str,
        name: String,
        known: Vec<&'static str>,
    },
    #[error("{name} is {value}; it may be {min} to {max}")]
    OutOfRange {
        name: &'static str,
        value: u64,
        min: u64,
        max: u64,
    },
    #[error("this fault needs `set {0}`")]
    NotEnabled(&'static str),
    #[error("the line ends before the {0}; expected one of: {choices}", choices = .1.join(", "))]
    MissingChoice(&'static str, Vec<&'static str>),
    #[error("{0} must not exceed {1}")]
    Contradiction(&'static str, &'static str),
}

/// A value that prints as words, and parses from them.
pub trait Syntax: fmt::Display + Sized {
    fn parse(words: &mut Words<'_>) -> Result<Self, SyntaxError>;

    /// Returns the words that it can start with.
    fn keywords() -> Vec<&'static str> {
        Vec::new()
    }
}

impl Syntax for u64 {
    fn parse(words: &mut Words<'_>) -> Result<u64, SyntaxError> {
        let word = words.next().ok_or(SyntaxError::Missing("number"))?;
        word.parse()
            .map_err(|_| SyntaxError::NotANumber(word.to_owned()))
    }
}

/// Takes the next word, which must be one of the `known` ones.
pub fn one_of(
    words: &mut Words<'_>,
    noun: &'static str,
    known: Vec<&'static str>,
) -> Result<&'static str, SyntaxError> {
    let Some(word) = words.next() else {
        return Err(SyntaxError::MissingChoice(noun, known));
    };
    let found = known.iter().copied().find(|known| *known == word);
    found.ok_or_else(|| SyntaxError::Unknown {
        noun,
        name: word.to_owned(),
        known,
    })
}

pub fn expect_word(words: &mut Words<'_>, expected: &'static str) -> Result<(), SyntaxError> {
    match words.next().unwrap_or_default() {
        found if found == expected => Ok(()),
        found => Err(SyntaxError::Unexpected {
            found: found.to_owned(),
            expected,
        }),
    }
}

/// Implements [`Syntax`] and `Display` for an enum.
///
/// A rule `"keyword" [field "word" field] => Variant { .. }` describes one variant. A rule
/// `else Variant(Type)` leaves the keywords of `Type` to that type.
macro_rules! syntax {
    (
        $type:ident, $noun:literal;
        $($keyword:literal [$($part:tt)*] => $variant:ident $({$($fields:tt)*})? $(($($items:tt)*))?,)*
        $(else $nested:ident($inner:ty),)*
    ) => {
        impl $crate::schedule::Syntax for $type {
            fn parse(words: &mut $crate::schedule::Words<'_>) -> Result<Self, $crate::schedule::SyntaxError> {
                $(if words.peek().is_some_and(|word| <$inner>::keywords().contains(word)) {
                    return <$inner>::parse(words).map(Self::$nested);
                })*
                match $crate::schedule::one_of(words, $noun, Self::keywords())? {
                    $($keyword => {
                        $(syntax!(@parse words $part);)*
                        Ok(Self::$variant $({$($fields)*})? $(($($items)*))?)
                    })*
                    _ => unreachable!("every keyword has a rule"),
                }
            }

            fn keywords() -> Vec<&'static str> {
                [vec![$($keyword),*], $(<$inner>::keywords()),*].concat()
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self {
                    $(Self::$variant $({$($fields)*})? $(($($items)*))? => {
                        f.write_str($keyword)?;
                        $(write!(f, " {}", $part)?;)*
                        Ok(())
                    })*
                    $(Self::$nested(inner) => write!(f, "{inner}"),)*
                }
            }
        }
    };
    (@parse $words:ident $word:literal) => {
        $crate::schedule::expect_word($words, $word)?
    };
    (@parse $words:ident $field:ident) => {
        let $field = $crate::schedule::Syntax::parse($words)?;
    };
}

pub(crate) use syntax;
