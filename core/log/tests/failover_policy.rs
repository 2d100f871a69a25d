//! Tests how requests change the failover policy, and how it is stored.

use kingbus_base::version::Version;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::failover_state::{FailoverChange, NamedPolicy, Policy, PolicyError};

const LOSSY: Policy = Policy {
    after_ms: Some(5_000),
    promotes: true,
    attaches: true,
    allows_data_loss: true,
};

const DELAY: NamedPolicy = NamedPolicy {
    after_ms: Some(30_000),
    promotes: None,
    attaches: None,
    allows_data_loss: None,
};

fn set(policy: Policy, named: NamedPolicy) -> Result<Policy, PolicyError> {
    policy.updated(policy.plan_update(named)?)
}

#[test]
fn new_delay_keeps_the_other_settings() {
    let expected = Policy {
        after_ms: DELAY.after_ms,
        ..LOSSY
    };
    assert_eq!(LOSSY.enabled(DELAY), Ok(expected));
    assert_eq!(set(LOSSY, DELAY), Ok(expected));
    assert_eq!(LOSSY.enabled(NamedPolicy::default()), Ok(Policy::default()));
}

#[test]
fn consent_to_data_loss_is_never_implied() {
    let promote = NamedPolicy {
        promotes: Some(true),
        ..DELAY
    };
    assert!(!LOSSY.enabled(promote).expect("valid").allows_data_loss);

    let follow = NamedPolicy {
        promotes: Some(false),
        attaches: Some(false),
        ..NamedPolicy::default()
    };
    let following = set(LOSSY, follow).expect("valid");
    assert!(!set(following, promote).expect("valid").allows_data_loss);

    let consent = NamedPolicy {
        allows_data_loss: Some(true),
        ..NamedPolicy::default()
    };
    assert_eq!(
        set(following, consent),
        Err(PolicyError::AllowsLossWithoutPromoting)
    );
    assert_eq!(
        set(
            Policy {
                allows_data_loss: false,
                ..LOSSY
            },
            consent
        ),
        Ok(LOSSY)
    );
}

#[test]
fn consent_is_stored_before_the_upgrade_is_finalized() {
    for change in [
        FailoverChange::Policy(LOSSY),
        FailoverChange::Policy(Policy {
            attaches: false,
            ..LOSSY
        }),
        FailoverChange::UpdatePolicy(LOSSY.plan_update(DELAY).expect("valid")),
    ] {
        let command = Command::ChangeFailover {
            by: 1,
            number: 2,
            change,
        };
        assert_eq!(
            Command::decode(&command.encode(), Version::MINIMUM),
            Ok(command)
        );
    }
}
