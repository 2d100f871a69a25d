//! Checks that a rollback stays possible until an upgrade is finalized, and that a node with an old log
//! only votes and replicates (docs/internals/state.md, "Versions").

use kingbus_base::version::Version;

use crate::oracles::{Verdict, Violation, number};

/// Checks a rise against the highest version that the operator or the default stream has allowed.
pub fn check_rise(version: Version, allowed: Version) -> Verdict {
    if version <= allowed.max(Version::MINIMUM) {
        return Ok(());
    }
    wrong(format!(
        "the cluster version rises to {version}, but nobody has finalized the upgrade"
    ))
}

/// Checks the cluster version when a node reports that the upgrade is finalized.
pub fn check_finalized(version: Version) -> Verdict {
    if version == Version::LAST {
        return Ok(());
    }
    wrong(format!(
        "the upgrade is reported as finalized at version {version}"
    ))
}

/// Checks a node that may serve clients or talk to a server.
pub fn check_may_act(node: usize, version: Version, acts: bool) -> Verdict {
    if !acts || version >= Version::MINIMUM {
        return Ok(());
    }
    wrong(format!(
        "node {} acts at cluster version {version}",
        number(node)
    ))
}

fn wrong(text: String) -> Verdict {
    Err(Violation::new("upgrades_wait_for_the_operator", text))
}
