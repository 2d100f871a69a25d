//! Parses and formats schedules as text, with one item per line. `#` starts a comment.
//!
//! ```text
//! title: leader crashes while it syncs
//! expect: torn_tail_cut
//! never: purged
//! seed: 7
//! nodes: 3
//! set commit_us 5000
//! at 1200 crash leader syncing index suffix for 900
//! at 4000 isolate node 2 in for 2500
//! at 5000 members promote node 4 and remove leader
//! at 6000 when archive_verified hold to-service involved for 4000 until leader_elected
//! at 7000 purge keep 1 stream 2
//! ```

use std::fmt;

use super::fault::{Fault, What};
use super::syntax::{SyntaxError, Words, one_of};
use super::{Schedule, Settings, Syntax};
use crate::engine::probe;

/// An invalid line of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct TextError {
    pub line: usize,
    pub what: SyntaxError,
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.title.is_empty() {
            writeln!(f, "title: {}", self.title)?;
        }
        for probe in &self.expect {
            writeln!(f, "expect: {probe}")?;
        }
        for probe in &self.never {
            writeln!(f, "never: {probe}")?;
        }
        writeln!(f, "seed: {}\nnodes: {}", self.seed, self.nodes)?;
        let usual = Settings::default().list();
        for (set, default) in self.settings.list().into_iter().zip(usual) {
            if set != default {
                writeln!(f, "set {} {}", set.0, set.1)?;
            }
        }
        self.faults
            .iter()
            .try_for_each(|fault| writeln!(f, "{fault}"))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {}", self.at_ms)?;
        if let Some(probe) = self.when {
            write!(f, " when {probe}")?;
        }
        write!(f, " {}", self.what)?;
        if let Some(stream) = self.stream {
            write!(f, " stream {stream}")?;
        }
        if self.for_ms > 0 {
            write!(f, " for {}", self.for_ms)?;
        }
        self.until
            .map_or(Ok(()), |probe| write!(f, " until {probe}"))
    }
}

impl Schedule {
    /// Parses a schedule, either written by hand or produced by [`Display`](fmt::Display).
    pub fn parse(text: &str) -> Result<Schedule, TextError> {
        let mut schedule = Schedule {
            nodes: 3,
            ..Schedule::default()
        };
        let text = text
            .trim_start_matches('\u{feff}')
            .replace("\r\n", "\n")
            .replace('\r', "\n");
        let mut fault_lines = Vec::new();
        let lines = || (1..).zip(text.lines().filter_map(|line| line.split('#').next()));
        for (line, text) in lines() {
            schedule
                .parse_line(&mut text.split_whitespace().peekable())
                .map_err(|what| TextError { line, what })?;
            fault_lines.resize(schedule.faults.len(), line);
        }
        for (fault, line) in schedule.faults.iter().zip(fault_lines) {
            check_fault(fault, &schedule.settings).map_err(|what| TextError { line, what })?;
        }
        if let Some((less, more)) = schedule.settings.contradiction() {
            let sets = lines().filter(|(_, text)| {
                text.split_whitespace()
                    .any(|word| word == less || word == more)
            });
            return Err(TextError {
                line: sets.last().map_or(0, |(line, _)| line),
                what: SyntaxError::Contradiction(less, more),
            });
        }
        schedule.faults.sort_by_key(|fault| fault.at_ms);
        Ok(schedule)
    }

    fn parse_line(&mut self, words: &mut Words<'_>) -> Result<(), SyntaxError> {
        if words.peek().is_none() {
            return Ok(());
        }
        let keywords = vec![
            "title:", "expect:", "never:", "seed:", "nodes:", "set", "at",
        ];
        match one_of(words, "keyword", keywords)? {
            "title:" => self.title = Vec::from_iter(&mut *words).join(" "),
            "expect:" => self.expect.push(parse_probe(words)?.to_owned()),
            "never:" => self.never.push(parse_probe(words)?.to_owned()),
            "seed:" => self.seed = u64::parse(words)?,
            "nodes:" => self.nodes = Settings::check("nodes", u64::parse(words)?)?,
            "set" => {
                let names = self.settings.list().into_iter().map(|(name, _)| name);
                let name = one_of(words, "setting", names.collect())?;
                self.settings
                    .set(name, Settings::check(name, u64::parse(words)?)?);
            }
            _ => self.faults.push(Fault {
                at_ms: u64::parse(words)?,
                when: optional(words, "when", parse_probe)?,
                what: What::parse(words)?,
                stream: optional(words, "stream", u64::parse)?,
                for_ms: optional(words, "for", u64::parse)?.unwrap_or(0),
                until: optional(words, "until", parse_probe)?,
            }),
        }
        words
            .next()
            .map_or(Ok(()), |word| Err(SyntaxError::Trailing(word.to_owned())))
    }
}

fn check_fault(fault: &Fault, settings: &Settings) -> Result<(), SyntaxError> {
    Settings::check("at", fault.at_ms)?;
    Settings::check("for", fault.for_ms)?;
    if let What::Transaction { bytes } = fault.what {
        Settings::check("transaction", bytes)?;
    }
    fault
        .what
        .missing_setting(settings)
        .map_or(Ok(()), |name| Err(SyntaxError::NotEnabled(name)))
}

fn parse_probe(words: &mut Words<'_>) -> Result<&'static str, SyntaxError> {
    one_of(words, "probe", probe::known().collect())
}

fn optional<T>(
    words: &mut Words<'_>,
    keyword: &str,
    parse: fn(&mut Words<'_>) -> Result<T, SyntaxError>,
) -> Result<Option<T>, SyntaxError> {
    words
        .next_if(|word| *word == keyword)
        .map(|_| parse(words))
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_schedules_read_back() {
        for seed in 0..300 {
            let schedule = Schedule::generate(seed, None);
            assert_eq!(Schedule::parse(&schedule.to_string()), Ok(schedule));
        }
    }

    #[test]
    fn a_wrong_line_is_named() {
        let error = Schedule::parse("seed: 1\nat 5 crash everything").unwrap_err();
        assert_eq!(error.line, 2);
        assert!(error.to_string().contains("everything"), "{error}");
        let error = Schedule::parse("set speed 3").unwrap_err();
        assert!(error.to_string().contains("speed"), "{error}");
    }

    #[test]
    fn comments_and_empty_lines_are_skipped() {
        let schedule = Schedule::parse("\u{feff}# a remark\r\n\ntitle: x # y\rseed: 4\n").unwrap();
        assert_eq!((schedule.title.as_str(), schedule.seed), ("x", 4));
    }
}
