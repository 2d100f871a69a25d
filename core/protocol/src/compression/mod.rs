//! Implements MySQL's compressed protocol: the algorithms, their negotiation, and compressed
//! packets.
//!
//! After the OK of the login, both sides wrap the packet stream in compressed packets, each
//! compressed independently.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use kingbus_base::invalid::InvalidValue;
use serde::{Deserialize, Serialize};

mod packet;

pub use packet::pack_long;
pub use packet::{BLOCK_BYTES_MAX, DecompressError, HEADER_LEN, pack, unpack};

/// Levels of zstd.
pub const ZSTD_LEVELS: RangeInclusive<u8> = 1..=22;
/// MySQL's default.
pub const ZSTD_LEVEL_DEFAULT: u8 = 3;

/// A compression algorithm. This type is persisted: add new variants last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    /// The oldest, supported by every client and server.
    Zlib,
    /// Since MySQL 8.0.18.
    Zstd,
    /// No compression.
    Uncompressed,
}

impl Algorithm {
    const ALL: [Algorithm; 3] = [Algorithm::Zlib, Algorithm::Zstd, Algorithm::Uncompressed];

    /// Returns MySQL's name for the algorithm.
    pub fn name(self) -> &'static str {
        match self {
            Algorithm::Zlib => "zlib",
            Algorithm::Zstd => "zstd",
            Algorithm::Uncompressed => "uncompressed",
        }
    }
}

/// An ordered, non-empty list of distinct algorithms, as in MySQL's
/// `protocol_compression_algorithms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Algorithms(Vec<Algorithm>);

impl Algorithms {
    /// All algorithms, MySQL's default.
    pub fn all() -> Algorithms {
        Algorithms(Algorithm::ALL.to_vec())
    }

    /// No compression.
    pub fn uncompressed() -> Algorithms {
        Algorithms(vec![Algorithm::Uncompressed])
    }

    /// Whether the list contains this algorithm.
    pub fn has(&self, algorithm: Algorithm) -> bool {
        self.0.contains(&algorithm)
    }

    /// Iterates in list order.
    pub fn iter(&self) -> impl Iterator<Item = Algorithm> + '_ {
        self.0.iter().copied()
    }
}

impl FromStr for Algorithms {
    /// A message with the problem and the allowed values.
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Algorithms, InvalidValue> {
        let allowed = "expected a comma-separated list of zlib, zstd and uncompressed";
        let mut all = Vec::new();
        for name in text.split(',').map(str::trim) {
            let named = |algorithm: &Algorithm| algorithm.name().eq_ignore_ascii_case(name);
            let Some(algorithm) = Algorithm::ALL.into_iter().find(named) else {
                return Err(InvalidValue::new(format!(
                    "unknown compression algorithm `{name}`; {allowed}"
                )));
            };
            if all.contains(&algorithm) {
                return Err(InvalidValue::new(format!(
                    "`{name}` is listed twice; {allowed}"
                )));
            }
            all.push(algorithm);
        }
        Ok(Algorithms(all))
    }
}

impl fmt::Display for Algorithms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.iter().map(Algorithm::name).collect();
        f.write_str(&names.join(","))
    }
}

/// The compression settings of an outgoing connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompressionSettings {
    /// The first one that the server supports is used.
    pub algorithms: Algorithms,
    /// For zstd, one of [`ZSTD_LEVELS`].
    pub zstd_level: u8,
}

impl CompressionSettings {
    /// Parses the two optional settings. The error has the name of the invalid setting and its
    /// allowed values.
    pub fn of_settings(
        algorithms: Option<&str>,
        zstd_level: Option<u8>,
    ) -> Result<CompressionSettings, (&'static str, String)> {
        let mut wanted = CompressionSettings::default();
        if let Some(text) = algorithms {
            let algorithms = text.parse();
            wanted.algorithms = algorithms
                .map_err(|error: InvalidValue| ("compression_algorithms", error.to_string()))?;
        }
        if let Some(level) = zstd_level {
            wanted.zstd_level = level;
        }
        match ZSTD_LEVELS.contains(&wanted.zstd_level) {
            true => Ok(wanted),
            false => Err((
                "zstd_compression_level",
                "must be 1 to 22; the default is 3".to_owned(),
            )),
        }
    }
}

impl Default for CompressionSettings {
    fn default() -> CompressionSettings {
        CompressionSettings {
            algorithms: Algorithms::uncompressed(),
            zstd_level: ZSTD_LEVEL_DEFAULT,
        }
    }
}

/// The negotiated compression. Both sides use the level that the client chose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Each side chooses its own level.
    Zlib,
    /// With one of [`ZSTD_LEVELS`].
    Zstd {
        /// Higher levels are smaller and slower.
        level: u8,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn algorithms_are_read_as_mysql_writes_them() {
        for text in ["zlib", "zstd,zlib", "zlib,zstd,uncompressed"] {
            assert_eq!(text.parse::<Algorithms>().unwrap().to_string(), text);
        }
        let spaced: Algorithms = " ZSTD , uncompressed".parse().unwrap();
        assert_eq!(spaced.to_string(), "zstd,uncompressed");
        assert_eq!("zlib,zstd,uncompressed".parse(), Ok(Algorithms::all()));
    }

    #[test]
    fn wrong_algorithms_are_refused_with_the_allowed_ones() {
        for (text, what) in [
            ("", "``"),
            ("lz4", "`lz4`"),
            ("zlib,", "``"),
            ("zlib,zlib", "twice"),
        ] {
            let error = text.parse::<Algorithms>().unwrap_err();
            for part in [what, "zlib, zstd and uncompressed"] {
                assert!(error.to_string().contains(part), "{error}");
            }
        }
    }
}
