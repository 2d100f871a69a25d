//! Implements `kingbus sinks`.

mod settings;
mod text;
mod verify;

use anyhow::{Result, bail};
use clap::{ArgGroup, Args, Subcommand};
use kingbus_admin_api::cdc::{NewSink, SinkDetails, SinkReset, StaleSelection};
use kingbus_admin_api::request::{Endpoint, Id};
use kingbus_admin_api::{Done, endpoints};
use kingbus_api::cdc::SinkState;
use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::{SinkTable, StaleReason, TableState};
use kingbus_base::text::printable;
use kingbus_schema::Selection;
use serde::Deserialize;
use serde_json::Value;

use self::settings::{SettingsArgs, setting_name};
use self::text::{consequences, details, list};
use self::verify::VerifyArgs;
use crate::client::node_args::NodeArgs;
use crate::client::response;
use crate::client::{Json, is_unset};
use crate::cluster::doctor;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, message};
use crate::terminal::warning::{Warning, warn};

const CHECKS_SHOWN_MAX: usize = 10;

#[derive(Debug, Subcommand)]
pub(crate) enum SinkCommand {
    /// List the sinks, with their state, lag and rate
    List(NodeArgs),
    /// Show a sink's settings, position, tables and errors
    Show(Named),
    /// Start delivering row changes to Kafka or to a webhook
    #[command(group(ArgGroup::new("destination").required(true).args(["kafka", "url"])))]
    Add {
        #[command(flatten)]
        sink: Named,
        #[command(flatten)]
        start: StartArgs,
        #[command(flatten)]
        settings: Box<SettingsArgs>,
    },
    /// Change a sink's settings, and restart it if it has stopped. An empty text restores the default
    Set {
        #[command(flatten)]
        sink: Named,
        /// Restore the default of these options, such as 'tls,partitions'
        #[arg(long, value_name = "OPTIONS", value_delimiter = ',', value_parser = setting_name)]
        unset: Option<Vec<String>>,
        /// Accept that the change publishes these hidden tables or columns, such as 'shop.users.email'
        #[arg(long, value_name = "PATTERNS")]
        reveal: Option<String>,
        #[command(flatten)]
        settings: Box<SettingsArgs>,
    },
    /// Check the connection, ACLs and topics that a Kafka sink needs. Exits with 1 if a check fails
    Test(Named),
    /// Stop delivering until the sink is resumed
    Pause(Named),
    /// Continue a paused or stopped sink at its position
    Resume(Named),
    /// Move a sink's position, or deliver the existing rows again
    #[command(group(ArgGroup::new("start").required(true).multiple(true).args(["after", "snapshot"])))]
    Reset {
        #[command(flatten)]
        sink: Named,
        #[command(flatten)]
        start: StartArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Skip the rejected or unreadable record that a sink is stuck at. Its table becomes stale
    Skip(Named),
    /// Compare a Kafka sink's topics with the tables. Exits with 1 if one differs, or with 3 if one was not
    /// checked
    Verify(VerifyArgs),
    /// Read the stale tables again, and any that --tables names without wildcards
    Repair {
        #[command(flatten)]
        stale: StaleArgs,
        /// Show what it would send, without sending it
        #[arg(long)]
        dry_run: bool,
    },
    /// Acknowledge stale tables and dead letters, once you have repaired or accepted the difference
    Ack {
        #[command(flatten)]
        stale: StaleArgs,
        /// Acknowledge only the dead letters. Stale tables stay stale
        #[arg(long, conflicts_with = "tables")]
        dead_letters: bool,
    },
    /// Remove a sink and its position. Topics are kept
    Remove {
        #[command(flatten)]
        sink: Named,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    #[command(flatten)]
    node: NodeArgs,
    /// Name of the sink
    name: String,
}

#[derive(Debug, Args)]
pub(crate) struct StartArgs {
    /// Deliver the changes after this position [default: latest for a new sink]
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
    /// Also deliver the existing rows, from the query server
    #[arg(long)]
    snapshot: bool,
}

#[derive(Args, Debug)]
pub(crate) struct StaleArgs {
    #[command(flatten)]
    sink: Named,
    /// Tables, such as 'shop.orders' [default: all stale ones]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
}

impl SinkCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            SinkCommand::List(node) => response(node.client()?.call(&endpoints::SINKS)?, list),
            SinkCommand::Show(sink) => response(sink.details()?, details),
            SinkCommand::Add {
                sink,
                start,
                settings,
            } => {
                let Named { node, name } = &sink;
                let body = NewSink {
                    name: name.clone(),
                    after: start.after,
                    snapshot: start.snapshot,
                    settings: settings.body()?,
                };
                let added = node.client()?.call(&endpoints::ADD_SINK.body(&body))?;
                for warning in added.value["warnings"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(Value::as_str)
                {
                    advise(warning);
                }
                if body.settings.kafka.is_some() {
                    sink.warn_of_failed_checks();
                }
                let secret = generated_secret(&added.value)
                    .map(|key| format!("Signing secret, shown only now: {key}"));
                let text =
                    format!("Added sink '{name}'. Check it with `kingbus sinks show {name}`.\n");
                done(&(text + &secret.unwrap_or_default()), added.value)
            }
            SinkCommand::Set {
                sink,
                unset,
                reveal,
                settings,
            } => {
                let body = SinkSettings {
                    unset,
                    reveal,
                    ..settings.body()?
                };
                if is_unset(&body) {
                    bail!("Nothing to change. Give an option.");
                }
                sink.change(endpoints::CHANGE_SINK.body(&body), "Changed")?;
                // The change has succeeded, even if its consequences cannot be shown.
                if let Ok(details) = sink.details().and_then(|details| Ok(details.parse()?)) {
                    consequences(&body, details)
                        .iter()
                        .for_each(|text| advise(text));
                }
                Ok(())
            }
            SinkCommand::Test(sink) => sink.test(),
            SinkCommand::Pause(sink) => sink.change(endpoints::PAUSE_SINK, "Paused"),
            SinkCommand::Resume(sink) => sink.change(endpoints::RESUME_SINK, "Resumed"),
            SinkCommand::Reset {
                sink,
                start: StartArgs { after, snapshot },
                confirm,
            } => match confirm.proceed("Reset it?", || {
                sink.standing(
                    "A later position skips changes. An earlier one, or a snapshot, repeats them.",
                )
            })? {
                true => sink.change(
                    endpoints::RESET_SINK.body(&SinkReset { after, snapshot }),
                    "Reset",
                ),
                false => Ok(()),
            },
            SinkCommand::Skip(sink) => {
                sink.change(endpoints::SKIP_RECORD, "Skipping the record, and resuming")
            }
            SinkCommand::Verify(verify) => verify.run(),
            SinkCommand::Repair {
                stale,
                dry_run: true,
            } => verify::dry_run(&stale.sink, stale.tables.as_deref()),
            SinkCommand::Repair {
                stale,
                dry_run: false,
            } => stale.repair(),
            SinkCommand::Ack {
                stale,
                dead_letters: true,
            } => {
                let body = StaleSelection {
                    tables: None,
                    dead_letters: true,
                };
                let request = endpoints::ACKNOWLEDGE_STALE.body(&body);
                stale
                    .sink
                    .change(request, "Acknowledged the dead letters of")
            }
            SinkCommand::Ack {
                stale,
                dead_letters: false,
            } => stale.acknowledge(),
            SinkCommand::Remove { sink, confirm } => match confirm
                .proceed("Remove it?", || sink.standing("Its position will be lost."))?
            {
                true => sink.change(endpoints::REMOVE_SINK, "Removed"),
                false => Ok(()),
            },
        }
    }
}

impl StaleArgs {
    fn repair(self) -> Result<()> {
        let SinkDetails {
            settings,
            status,
            tables,
            ..
        } = self.sink.details()?.parse()?;
        let may_have_old_rows = self.tables.is_some()
            || status
                .tables
                .iter()
                .any(|table| table.reason.is_some_and(StaleReason::leaves_rows));
        if let Some(option) =
            kingbus_sink::advice::missing_sweep(&settings).filter(|_| may_have_old_rows)
        {
            advise(&format!(
                "Without {option}, a repair deletes no rows, so a table that may have old ones stays stale."
            ));
        }
        // The node refuses only a request in which nothing matches.
        let list = self.tables.as_deref().filter(|text| text.contains(','));
        if let Err(error) = verify::require_tables(&status.name, &tables, list) {
            advise(&error.to_string());
        }
        if status.state == SinkState::Paused {
            advise(&format!(
                "The sink is paused. The repair starts after `kingbus sinks resume {}`.",
                status.name
            ));
        }
        let repaired = verify::repairable(tables, self.tables.as_deref());
        self.change(repaired, endpoints::REPAIR_STALE, "Requested a repair of")
    }

    fn acknowledge(self) -> Result<()> {
        let status = self.sink.details()?.parse()?.status;
        if status.snapshot_error.is_some() {
            advise(&format!(
                "This does not end the stalled snapshot. For that, run `kingbus consumers snapshot {} \
                 --cancel`, and acknowledge again.",
                status.name
            ));
        }
        if self.tables.is_none() && status.dead_letter.is_some() {
            let request = endpoints::ACKNOWLEDGE_STALE.body(&StaleSelection::default());
            return self.sink.change(
                request,
                "Acknowledged the dead letters and all stale tables of",
            );
        }
        let mut stale = status.tables;
        stale.retain(|table| table.state == TableState::Stale);
        self.change(stale, endpoints::ACKNOWLEDGE_STALE, "Acknowledged")
    }

    /// `tables` are those that the request can affect.
    fn change(
        self,
        tables: Vec<SinkTable>,
        endpoint: Endpoint<Id, (), StaleSelection, Done>,
        verb: &str,
    ) -> Result<()> {
        let Named { node, name } = &self.sink;

        let names = tables.into_iter().map(|row| row.table);
        // The node reports malformed patterns.
        let given: Selection = self
            .tables
            .as_deref()
            .unwrap_or_default()
            .parse()
            .unwrap_or_default();
        let is_given = |name: &String| {
            let tables = name
                .parse::<Selection>()
                .ok()
                .and_then(|name| name.as_set());
            tables.is_none_or(|tables| given.covers(&tables))
        };
        let mut shown = Vec::from_iter(names.filter(is_given)).join(", ");
        if self.tables.is_none() && shown.is_empty() {
            return message(&format!("Sink '{name}' has no stale tables."));
        }
        if shown.is_empty() {
            // A table has just become stale, or the source ignores case.
            shown = self.tables.clone().unwrap_or_default();
        }
        node.client()?.call(
            &endpoint
                .body(&StaleSelection {
                    tables: self.tables,
                    dead_letters: false,
                })
                .of(name),
        )?;
        message(&format!("{verb} {} in sink '{name}'.", printable(&shown)))
    }
}

impl Named {
    fn details(&self) -> Result<Json<SinkDetails>> {
        Ok(self.node.client()?.call(&endpoints::SINK.of(&self.name))?)
    }

    fn change(&self, endpoint: Endpoint<Id, (), (), Done>, verb: &str) -> Result<()> {
        self.node.client()?.call(&endpoint.of(&self.name))?;
        message(&format!("{verb} sink '{}'.", self.name))
    }

    fn checks(&self) -> Result<Json<Vec<Diagnosis>>> {
        Ok(self
            .node
            .client()?
            .call(&endpoints::TEST_SINK.of(&self.name))?)
    }

    fn test(&self) -> Result<()> {
        let checks = self.checks()?;
        let has_failed = checks
            .parse()?
            .iter()
            .any(|check| check.verdict == Verdict::Failed);
        response(checks, |all| doctor::text(&all))?;
        if has_failed {
            bail!("Sink '{}' has failed a check.", self.name);
        }
        Ok(())
    }

    /// The sink has been added, whatever the checks find.
    fn warn_of_failed_checks(&self) {
        let mut checks = match self.checks().and_then(|checks| Ok(checks.parse()?)) {
            Ok(checks) => checks,
            Err(error) => return advise(&format!("The destination was not tested: {error:#}")),
        };
        checks.retain(|check| matches!(check.verdict, Verdict::Warning | Verdict::Failed));
        for check in checks.iter().take(CHECKS_SHOWN_MAX) {
            advise(&check.text);
        }
        if checks.len() > CHECKS_SHOWN_MAX {
            advise(&format!(
                "`kingbus sinks test {}` shows more problems.",
                self.name
            ));
        }
    }

    fn standing(&self, consequence: &str) -> Result<String> {
        let SinkDetails {
            position, status, ..
        } = self.details()?.parse()?;
        Ok(format!(
            "Sink '{}' is at {position} and lags by {} transaction(s). {consequence}\n",
            self.name, status.lag_transactions
        ))
    }
}

/// Reads only the secret of a [`SinkDetails`]. It is sent once, and `SinkSettings` would reject the
/// settings of a newer node.
fn generated_secret(added: &Value) -> Option<String> {
    #[derive(Deserialize)]
    struct Details {
        settings: Settings,
    }
    #[derive(Deserialize)]
    struct Settings {
        secret: Option<String>,
    }
    Details::deserialize(added).ok()?.settings.secret
}

fn advise(text: &str) {
    warn(Warning::Advice(printable(text).into_owned()));
}

#[test]
fn secret_is_shown_despite_unknown_settings() {
    let added = serde_json::json!({ "settings": { "secret": "key", "from_a_newer_node": 1 } });
    assert_eq!(generated_secret(&added).as_deref(), Some("key"));
}
