//! MySQL's compressed protocol: which algorithms there are and how they are chosen, and its packets.
//!
//! From the login's OK on both sides put the stream of packets into compressed ones. Each of these is
//! compressed by itself.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

mod packet;

pub use packet::pack_long;
pub use packet::{BLOCK_BYTES_MAX, HEADER_LEN, PackedError, pack, unpack};

/// Levels of zstd.
pub const ZSTD_LEVELS: RangeInclusive<u8> = 1..=22;
/// MySQL's default.
pub const ZSTD_LEVEL_DEFAULT: u8 = 3;

/// What a connection may use. This is stored: what is new comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Algorithm {
    /// The oldest; every client and server has it.
    Zlib,
    /// Since MySQL 8.0.18.
    Zstd,
    /// None.
    Uncompressed,
}

impl Algorithm {
    const ALL: [Algorithm; 3] = [Algorithm::Zlib, Algorithm::Zstd, Algorithm::Uncompressed];

    /// As MySQL calls it.
    pub fn name(self) -> &'static str {
        match self {
            Algorithm::Zlib => "zlib",
            Algorithm::Zstd => "zstd",
            Algorithm::Uncompressed => "uncompressed",
        }
    }
}

/// At least one algorithm, none twice, in an order: a value of MySQL's `protocol_compression_algorithms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Algorithms(Vec<Algorithm>);

impl Algorithms {
    /// All of them, MySQL's default.
    pub fn all() -> Algorithms {
        Algorithms(Algorithm::ALL.to_vec())
    }

    /// No compression.
    pub fn uncompressed() -> Algorithms {
        Algorithms(vec![Algorithm::Uncompressed])
    }

    /// Whether this one is among them.
    pub fn has(&self, algorithm: Algorithm) -> bool {
        self.0.contains(&algorithm)
    }

    /// In their order.
    pub fn iter(&self) -> impl Iterator<Item = Algorithm> + '_ {
        self.0.iter().copied()
    }
}

impl FromStr for Algorithms {
    /// What is wrong, and what is allowed.
    type Err = String;

    fn from_str(text: &str) -> Result<Algorithms, String> {
        let allowed = "give one or more of zlib, zstd and uncompressed, with commas between them";
        let mut all = Vec::new();
        for name in text.split(',').map(str::trim) {
            let named = |algorithm: &Algorithm| algorithm.name().eq_ignore_ascii_case(name);
            let Some(algorithm) = Algorithm::ALL.into_iter().find(named) else {
                return Err(format!("`{name}` is no compression algorithm: {allowed}"));
            };
            if all.contains(&algorithm) {
                return Err(format!("`{name}` is there twice: {allowed}"));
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

/// What is wanted of a connection that this side makes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// The first one that the other side has is taken.
    pub algorithms: Algorithms,
    /// For zstd, one of [`ZSTD_LEVELS`].
    pub zstd_level: u8,
}

impl Wanted {
    /// From two settings, which have defaults. Error: the name of the wrong one, and what is allowed.
    pub fn of_settings(
        algorithms: Option<&str>,
        zstd_level: Option<u8>,
    ) -> Result<Wanted, (&'static str, String)> {
        let mut wanted = Wanted::default();
        if let Some(text) = algorithms {
            let algorithms = text.parse();
            wanted.algorithms = algorithms.map_err(|text| ("compression_algorithms", text))?;
        }
        if let Some(level) = zstd_level {
            wanted.zstd_level = level;
        }
        match ZSTD_LEVELS.contains(&wanted.zstd_level) {
            true => Ok(wanted),
            false => Err((
                "zstd_compression_level",
                "must be 1 to 22; leave it out for 3".to_owned(),
            )),
        }
    }
}

impl Default for Wanted {
    fn default() -> Wanted {
        Wanted {
            algorithms: Algorithms::uncompressed(),
            zstd_level: ZSTD_LEVEL_DEFAULT,
        }
    }
}

/// How both sides of a connection compress. The level is that of both, as the client chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// With what level, each side knows for itself.
    Zlib,
    /// One of [`ZSTD_LEVELS`].
    Zstd {
        /// The higher, the smaller and the slower.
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
                assert!(error.contains(part), "{error}");
            }
        }
    }
}
