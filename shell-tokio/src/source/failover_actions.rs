//! Executes failover actions on MySQL servers: fencing, unfencing, promotion, and catching up from
//! this store. Also runs the operator's hooks before and after a failover.

use std::net::IpAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use kingbus_core::api::facts::SourceFacts;
use kingbus_core::log::state::catalog::SourceDefinition;
use kingbus_core::log::state::failover_state::Server;
use kingbus_core::node::io::{Action, Outcome};
use serde_json::json;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::config::{Config, Hooks};
use crate::os::srv;
use crate::secret::Secret;
use crate::source::{self, Identity, webhook};

/// Timeout of a hook.
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);

const PROMOTION_NEEDS: &str =
    "Its account needs REPLICATION_SLAVE_ADMIN and SYSTEM_VARIABLES_ADMIN";

/// The release that introduced SOURCE and REPLICA in replication statements.
const REPLICA_KEYWORDS_SINCE: [u32; 3] = [8, 0, 23];

/// The current configuration, which holds the replication account and the hooks. With `None`, no
/// actions are executed.
pub type ConfigHandle = Option<watch::Receiver<Arc<Config>>>;

/// Executes a failover action against a server.
pub async fn execute(
    identity: &Identity,
    definition: &SourceDefinition,
    order: &Action,
) -> Result<Outcome, String> {
    let config = identity
        .means
        .as_ref()
        .map(|changes| changes.borrow().clone());
    let config = config.ok_or("this process takes no orders")?;
    let to = definition.server();
    let statements = |facts: &SourceFacts, own: IpAddr| match order {
        Action::Probe
        | Action::Resolve
        | Action::BeforeSwitch { .. }
        | Action::AfterSwitch { .. } => Vec::new(),
        Action::Fence => fence_statements(),
        Action::Unfence => unfence_statements().into(),
        Action::Promote { semi_sync } => promote(uses_replica_keywords(&facts.version), *semi_sync),
        Action::CatchUp => catch_up(
            uses_replica_keywords(&facts.version),
            &Server {
                host: own.to_string(),
                port: identity.port,
            },
            (&config.replicas.user, &config.replicas.password),
        ),
    };
    match order {
        Action::BeforeSwitch { from } => hook(&config.hooks, "before", from.as_ref(), &to).await?,
        Action::AfterSwitch { from } => {
            info!("the source is {to} now");
            hook(&config.hooks, "after", from.as_ref(), &to).await?;
        }
        Action::Probe => {
            let facts = source::query(identity, definition, None).await?.facts;
            return Ok(Outcome::Facts(Box::new(facts)));
        }
        Action::Resolve => {
            return srv::resolve(&to.host, &config.name_servers)
                .await
                .map(Outcome::Targets);
        }
        Action::Promote { .. } if config.hooks.promote => {
            info!("{to}: is made writable by the hook");
            promoted_by_hook(identity, definition, &config.hooks).await?;
        }
        Action::Fence | Action::Unfence | Action::Promote { .. } | Action::CatchUp => {
            info!("{to}: {}", what(order));
            let query = source::query(identity, definition, Some(&statements)).await;
            let query = query.inspect_err(|text| warn!("{to}: {text}"));
            query.map_err(|text| match order {
                Action::Promote { .. } => format!("{text}. {PROMOTION_NEEDS}"),
                _ => text,
            })?;
        }
    }
    Ok(Outcome::Done)
}

/// Promotes through the hook, then checks that the server is writable. Otherwise the hook would be
/// run repeatedly.
async fn promoted_by_hook(
    identity: &Identity,
    definition: &SourceDefinition,
    hooks: &Hooks,
) -> Result<(), String> {
    hook(hooks, "promote", None, &definition.server()).await?;
    match source::query(identity, definition, None)
        .await?
        .facts
        .read_only
    {
        true => Err("it is still read-only after the hook's event `promote`".to_owned()),
        false => Ok(()),
    }
}

fn what(order: &Action) -> &'static str {
    match order {
        Action::Fence => "is made read-only",
        Action::Unfence => "is made writable again",
        Action::Promote { .. } => "is made writable, and replicates from nobody",
        Action::CatchUp => "gets from this node what it lacks",
        Action::Probe
        | Action::Resolve
        | Action::BeforeSwitch { .. }
        | Action::AfterSwitch { .. } => "is asked how it is",
    }
}

/// Returns the statements that fence a server. One that sets a variable the server does not have is
/// skipped.
fn fence_statements() -> Vec<String> {
    let all = [
        "SET GLOBAL super_read_only = ON",
        "SET GLOBAL read_only = ON",
    ];
    all.map(str::to_owned).into()
}

fn promote(replica_keywords: bool, semi_sync: bool) -> Vec<String> {
    let replica = if replica_keywords { "REPLICA" } else { "SLAVE" };
    let mut all = vec![format!("STOP {replica}"), format!("RESET {replica} ALL")];
    if semi_sync {
        // Each release and plugin has only one of these variables.
        let names = ["source", "master"];
        all.extend(names.map(|name| format!("SET GLOBAL rpl_semi_sync_{name}_enabled = ON")));
    }
    all.extend(unfence_statements());
    all
}

/// Returns the statements that unfence a server. Any replication into it continues.
fn unfence_statements() -> [String; 2] {
    let all = [
        "SET GLOBAL super_read_only = OFF",
        "SET GLOBAL read_only = OFF",
    ];
    all.map(str::to_owned)
}

fn catch_up(
    replica_keywords: bool,
    from: &Server,
    (user, password): (&str, &Secret),
) -> Vec<String> {
    let (replica, source) = match replica_keywords {
        true => ("REPLICA", "SOURCE"),
        false => ("SLAVE", "MASTER"),
    };
    let verb = match replica_keywords {
        true => "CHANGE REPLICATION SOURCE TO",
        false => "CHANGE MASTER TO",
    };
    let (host, port) = (quoted(&from.host), from.port);
    let (user, password) = (quoted(user), quoted(password.reveal()));
    vec![
        // Otherwise a backslash in the password would be an escape character.
        "SET SESSION sql_mode = 'NO_BACKSLASH_ESCAPES'".to_owned(),
        format!("STOP {replica}"),
        format!(
            "{verb} {source}_HOST={host}, {source}_PORT={port}, {source}_USER={user}, \
             {source}_PASSWORD={password}, {source}_AUTO_POSITION=1, {source}_SSL=1"
        ),
        format!("START {replica}"),
    ]
}

/// Quotes a string literal for `NO_BACKSLASH_ESCAPES` mode.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn uses_replica_keywords(version: &str) -> bool {
    let numbers = version.split(|c: char| !c.is_ascii_digit());
    let mut numbers = numbers.map(|number| number.parse().unwrap_or(0));
    let release = [(); 3].map(|()| numbers.next().unwrap_or(0));
    release >= REPLICA_KEYWORDS_SINCE
}

/// Runs the hook command and posts to the webhook. An error from either vetoes the change.
async fn hook(
    hooks: &Hooks,
    event: &str,
    from: Option<&Server>,
    to: &Server,
) -> Result<(), String> {
    let from = from.map_or_else(String::new, Server::to_string);
    let to = to.to_string();
    if let Some(command) = &hooks.command {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", command])
            .envs([
                ("KINGBUS_EVENT", event),
                ("KINGBUS_FROM", &*from),
                ("KINGBUS_TO", &*to),
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let ended = timeout(HOOK_TIMEOUT, shell.output()).await;
        let seconds = HOOK_TIMEOUT.as_secs();
        let ended = ended.map_err(|_| format!("`{command}` did not end in {seconds} s"))?;
        let ended = ended.map_err(|error| format!("`{command}` cannot be run: {error}"))?;
        if !ended.status.success() {
            let said = String::from_utf8_lossy(&ended.stderr);
            let said = said.lines().last().unwrap_or_default();
            return Err(format!("`{command}` ended with {}: {said}", ended.status));
        }
    }
    if let Some(url) = &hooks.url {
        let body = json!({ "event": event, "from": from, "to": to });
        return webhook::post(url, &body, HOOK_TIMEOUT).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_those_of_the_release() {
        for (version, new) in [
            ("5.7.44-log", false),
            ("8.0.22", false),
            ("8.0.23", true),
            ("8.4.3-azure", true),
            ("9.7.4", true),
        ] {
            assert_eq!(uses_replica_keywords(version), new, "{version}");
        }
        let resets = |all: &[String]| all.iter().any(|statement| statement.starts_with("RESET"));
        assert!(resets(&promote(true, false)) && !resets(&unfence_statements()));
        assert!(promote(false, false).contains(&"RESET SLAVE ALL".to_owned()));
        let from = Server {
            host: "10.0.0.1".to_owned(),
            port: 3307,
        };
        let all = catch_up(true, &from, ("r'epl", &Secret::new("a\\b'")));
        assert!(all[2].contains("SOURCE_USER='r''epl'"), "{}", all[2]);
    }
}
