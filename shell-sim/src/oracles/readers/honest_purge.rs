//! Promise 5, for replicas: checks that a replica is refused only if it needs purged GTIDs, which
//! the error must name, or if it has errant GTIDs that neither the source nor the store has.

use kingbus_api::dump_errors::DumpError;
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::packet::ERROR_TEXT_BYTES_MAX;

use crate::oracles::{Violation, number};

/// Checks the error for a replica that needs the purged GTIDs `missing`. Error text is limited in
/// length, so the set may be truncated.
pub(crate) fn honest_purge(node: usize, missing: &GtidSet, text: &str) -> Result<(), Violation> {
    let all = format!("{missing}'");
    let named = text
        .split_once("missing transactions are '")
        .is_some_and(|(_, named)| match named.strip_suffix("... and more") {
            Some(begin) => all.starts_with(begin) && text.len() == ERROR_TEXT_BYTES_MAX,
            None => named == all,
        });
    if !missing.is_empty() && named {
        return Ok(());
    }
    let node = number(node);
    let text = format!("node {node} refuses, and {missing} is missing: {text}");
    Err(Violation::new("honest_purge", text))
}

/// Checks the error for a replica that `has` GTIDs with the source's UUID that the source does not
/// have. The store, which has committed `stored`, must not have them either.
pub(crate) fn check_errant_refusal(
    node: usize,
    has: &GtidSet,
    stored: &GtidSet,
    text: &str,
) -> Result<(), Violation> {
    let named = text.split_once("SERVER_UUID: ").map(|(_, named)| named);
    let named = named.and_then(|named| named.split_once(". ")?.0.parse::<GtidSet>().ok());
    if named.is_some_and(|named| has.contains_set(&named) && !named.minus(stored).is_empty()) {
        return Ok(());
    }
    let text = format!("node {}, where {stored} is stored: {text}", number(node));
    Err(Violation::new("honest_purge", text))
}

/// Checks that the error for a MariaDB replica names one of the GTIDs that the node may call `unknown`.
pub fn check_unknown_position(node: usize, unknown: &GtidSet, text: &str) -> Result<(), Violation> {
    let named = text
        .split_once("from GTID ")
        .and_then(|(_, rest)| rest.split_once(',')?.0.parse().ok());
    if named.is_some_and(|gtid| unknown.contains(&gtid)) {
        return Ok(());
    }
    let text = format!("node {} may refuse only '{unknown}': {text}", number(node));
    Err(Violation::new("honest_purge", text))
}

/// Fails unless the model confirms the reason for which a node refuses a replica.
pub fn check_cause_of_refusal(
    node: usize,
    reason: DumpError,
    is_true: bool,
) -> Result<(), Violation> {
    if is_true {
        return Ok(());
    }
    let text = format!(
        "node {} refuses a replica for no reason: {reason:?}",
        number(node)
    );
    Err(Violation::new("honest_purge", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_gtids_are_listed_up_to_the_length_limit() {
        let missing: GtidSet = "a7a7a7a7-a7a7-a7a7-a7a7-a7a7a7a7a7a7:1-34"
            .parse()
            .expect("a set");
        let says = |end: &str| {
            let text = format!("The missing transactions are '{end}");
            let room = ERROR_TEXT_BYTES_MAX - text.len();
            honest_purge(0, &missing, &format!("{}{text}", " ".repeat(room))).is_ok()
        };
        assert!(says("a7a7a7a7-a7a7-a7a7-a7a7-a7a7a7a7a7a7:1-34'"));
        assert!(!says("a7a7a7a7-a7a7-a7a7-a7a7-a7a7a7a7a7a7:1-35'"));
        assert!(says("a7a7a7a7-a7... and more"));
        assert!(!says("a8a8a8a8-a8... and more"));
        let with_room = "The missing transactions are 'a7... and more";
        assert!(honest_purge(0, &missing, with_room).is_err());
    }
}
