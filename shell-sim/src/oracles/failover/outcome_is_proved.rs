//! Guarantee 8 of docs/internals/failover.md: a promotion is announced only after the cluster has stored a
//! commit of the new source, or after its deadline.

use kingbus_log::state::intents::Stage;

use super::Facts;
use crate::engine::Env;
use crate::oracles::Verdict;

const ORACLE: &str = "outcome_is_proved";

const DEADLINE_US: u64 = 15_000_000;

/// Checks a promotion that has entered a new stage.
pub(crate) fn check(env: &mut Env<'_>, facts: &Facts) -> Verdict {
    let Facts { source, tenure, .. } = facts;
    let promotion = facts.intents.promotion.as_ref();
    let is_announced =
        promotion.is_some_and(|new| new.stage == Stage::Finishing && new.origin.is_some());
    if is_announced && env.now_us < tenure.since_us + DEADLINE_US {
        let executed = env.servers[*source].mysql.executed();
        let stored = executed.intersection(env.oracles.history.executed());
        let is_proved =
            !tenure.inherited.contains_set(&stored) || facts.excuses_missing_privileges(env);
        require!(is_proved, "{source} is announced without a stored commit");
    }
    Ok(())
}
