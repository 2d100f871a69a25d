//! Implements `kingbus failover enable`, `set` and `disable`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{ArgGroup, Args};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::{FailoverUpdate, NewFailover};
use kingbus_api::failover::{CheckCode, FailoverStatus, Fence};
use kingbus_api::input::duration;

use super::failover_text;
use crate::booleans::BooleanArg as _;
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::client::polling::Poll;
use crate::terminal::output::{Incomplete, message};
use crate::terminal::warning::{Warning, warn};

/// A longer `--after` is probably a mistyped unit.
const DELAY_MS_USUAL_MAX: u64 = 3_600_000;

const UNPERSISTED_ROLE: &str = "The policy is saved, but the source may restart read-only until kingbus has \
    persisted its role. See `kingbus candidates`.";

/// What automatic failover does to the MySQL servers.
#[derive(Debug, Default, Args)]
pub(crate) struct PromotionArgs {
    /// Promote the best candidate, and keep all other servers read-only. Without this, kingbus only
    /// switches to a candidate that another tool has promoted
    #[arg(long, boolean())]
    promote: Option<bool>,
    /// Attach the old source as a replica when it returns without errant GTIDs
    #[arg(long, boolean())]
    attach_old_source: Option<bool>,
    /// Promote even if the source has no fence, which can lose acknowledged commits. Repeat it whenever you
    /// give --promote
    #[arg(long, boolean())]
    allow_data_loss: Option<bool>,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(crate) struct PolicyChangeArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Fail over when the source has been unreachable for this long, such as 5s
    #[arg(long, group = "change", value_name = "DURATION")]
    after: Option<String>,
    /// Promote the best candidate, and keep all other servers read-only
    #[arg(long, group = "change", boolean())]
    promote: Option<bool>,
    /// Attach the old source as a replica when it returns without errant GTIDs
    #[arg(long, group = "change", boolean())]
    attach_old_source: Option<bool>,
    /// Promote even if the source has no fence, which can lose acknowledged commits
    #[arg(long, group = "change", boolean())]
    allow_data_loss: Option<bool>,
}

impl PolicyChangeArgs {
    pub(crate) fn run(&self) -> Result<()> {
        let update = FailoverUpdate {
            after_ms: self.after.as_deref().map(parse_delay).transpose()?,
            promotes: self.promote,
            attach_old_source: self.attach_old_source,
            allow_data_loss: self.allow_data_loss,
        };
        let client = self.node.client()?;
        client.call(&endpoints::CHANGE_FAILOVER.body(&update))?;
        report(&client, |status| {
            format!("Automatic failover: {}", failover_text::policy(status))
        })
    }
}

/// Enables automatic failover, or disables it if `after` is `None`.
pub(crate) fn set_policy(
    node: &NodeArgs,
    after: Option<&str>,
    promotion: &PromotionArgs,
) -> Result<()> {
    let policy = NewFailover {
        after_ms: after.map(parse_delay).transpose()?,
        promotes: promotion.promote,
        attach_old_source: promotion.attach_old_source,
        allow_data_loss: promotion.allow_data_loss,
    };
    store(&node.client()?, &policy)
}

fn store(client: &Client, policy: &NewFailover) -> Result<()> {
    client.call(&endpoints::SET_FAILOVER.body(policy))?;
    report(client, |status| {
        let text = match (status.after_ms, status.promotes) {
            (None, _) => "Disabled automatic failover.",
            (Some(_), true) => "Enabled automatic failover.",
            (Some(_), false) => {
                "kingbus now switches to a candidate that another tool promotes. To let kingbus promote one \
                 itself, add --promote."
            }
        };
        text.to_owned()
    })
}

fn report(client: &Client, describe: impl Fn(&FailoverStatus) -> String) -> Result<()> {
    let status = client.get(&endpoints::CANDIDATES).map_err(|error| {
        Incomplete(format!(
            "The policy is saved, but the source's role could not be checked: {error:#}. See `kingbus \
             candidates`."
        ))
    })?;
    let mut text = describe(&status);
    for warning in warnings(client, &status) {
        text += &format!("\n{}", Warning::Advice(warning));
    }
    message(&text)?;
    if is_role_unpersisted(&status) {
        bail!(Incomplete(UNPERSISTED_ROLE.to_owned()));
    }
    Ok(())
}

/// Returns the warnings about a policy that a settings file has just changed.
pub(crate) fn check_outcome(client: &Client) -> Result<Vec<Warning>> {
    let status = client.get(&endpoints::CANDIDATES)?;
    let mut all = Vec::from_iter(warnings(client, &status).into_iter().map(Warning::Advice));
    if is_role_unpersisted(&status) {
        all.push(Warning::Incomplete(UNPERSISTED_ROLE.to_owned()));
    }
    Ok(all)
}

/// Warns that a source from which kingbus is taken away may depend on it to take writes after a restart.
pub(crate) fn abandoned_role(client: &Client) -> Option<&'static str> {
    let status = client
        .call_once(&endpoints::CANDIDATES)
        .ok()?
        .parse()
        .ok()?;
    (status.promotes || is_role_unpersisted(&status)).then_some(
        "if the source's option file says read-only, kingbus will no longer make it writable after a \
         restart. Change that file",
    )
}

fn is_role_unpersisted(status: &FailoverStatus) -> bool {
    let mut warnings = status.source_warnings.iter();
    warnings.any(|check| check.code == CheckCode::UnpersistedRole)
}

fn parse_delay(text: &str) -> Result<u64> {
    let ms = duration::parse_ms(text).context("--after")?;
    ensure!(ms >= 1_000, "--after: `{text}` must be at least 1s");
    if ms > DELAY_MS_USUAL_MAX {
        warn(Warning::Advice(format!(
            "if the source fails, applications cannot write for {text} before a failover starts"
        )));
    }
    Ok(ms)
}

/// Says why a policy that promotes would not replace the source, or not safely.
fn warnings(client: &Client, status: &FailoverStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    if !status.promotes {
        return warnings;
    }
    let mut blockers = status
        .candidates
        .iter()
        .flat_map(|candidate| &candidate.blockers);
    if status.next.is_none() && blockers.any(|check| check.code != CheckCode::NotChecked) {
        warnings.push("no candidate can be promoted now. See `kingbus candidates`".to_owned());
    }
    warnings.extend(fence_warning(client));
    warnings
}

/// Says what a failover without a fence would lose. The leader may need another check to see a fence that
/// was just set up, and a follower another report to see a new candidate. The policy is in effect, so an
/// error here is left to the alerts.
fn fence_warning(client: &Client) -> Option<String> {
    const NEXT_CHECK: Duration = Duration::from_millis(3_500);
    const NEXT_REPORT: Duration = Duration::from_millis(1_200);
    let mut poll = Poll::start();
    loop {
        let status = client.get(&endpoints::CANDIDATES).ok()?;
        if status.candidates.is_empty() && poll.is_over(NEXT_REPORT) {
            let text = "there is no candidate yet. Add one, and check the fence with `kingbus candidates`.";
            return Some(text.to_owned());
        }
        if status.failover_fence != Fence::None {
            return None;
        }
        if poll.is_over(NEXT_CHECK) {
            let risk = status.fence_risk.as_ref()?;
            if status.allows_data_loss {
                return Some(format!("there is no fence. {risk}"));
            }
            return Some(format!(
                "there is no fence, so a failover will wait for an operator. {risk} To accept that loss, run \
                 `kingbus failover set --allow-data-loss`."
            ));
        }
        poll.pause();
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{Method, StatusCode};
    use axum::{Json, Router};
    use serde_json::json;
    use tokio::net::TcpListener;
    use tokio::runtime::Runtime;

    use super::*;
    use crate::client::Encryption;

    #[test]
    fn saved_policy_whose_outcome_cannot_be_checked_is_a_partial_job() {
        let routes = Router::new().fallback(|method: Method| async move {
            let status = match method {
                Method::GET => StatusCode::INTERNAL_SERVER_ERROR,
                _ => StatusCode::OK,
            };
            (status, Json(json!({"done": true})))
        });
        let runtime = Runtime::new().expect("a runtime");
        let listener = runtime
            .block_on(TcpListener::bind("127.0.0.1:0"))
            .expect("a port");
        let at = listener.local_addr().expect("an address").to_string();
        runtime.spawn(axum::serve(listener, routes).into_future());
        let client =
            Client::new(at.clone(), at, Encryption::Never, None, None, None).expect("a client");

        let error = store(&client, &NewFailover::default()).expect_err("the check fails");
        assert!(error.is::<Incomplete>(), "{error:#}");
    }
}
