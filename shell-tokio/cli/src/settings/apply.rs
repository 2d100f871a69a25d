//! Implements `kingbus settings apply`: plan, check, confirm, apply one section at a time, and plan again to
//! verify the result.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::settings::{DesiredSettings, SectionChange};
use kingbus_api::refusal::ErrorCode;
use kingbus_api::streams::{DEFAULT, with_stream_option};
use kingbus_base::text::printable;
use kingbus_settings::{Action, Change, Kind, Request, Section};

use super::diff::{self, StreamPlan};
use super::fetch;
use super::file::{Mistake, SettingsFile, server_name};
use crate::client::fleet::Fleet;
use crate::client::node_args::NodeArgs;
use crate::client::polling::Poll;
use crate::client::{Client, ClientError};
use crate::source::policy;
use crate::status::{keeps_failing, wait_until_streaming};
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{Incomplete, detail, done};
use crate::terminal::warning::{Warning, warn};

/// A new stream has a leader within this time.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// The settings file, or - for standard input
    file: PathBuf,
    /// Also remove what the file omits, except for secrets, streams and the current source
    #[arg(long)]
    prune: bool,
    /// The server that takes the writes, for a stream that has no source yet. Repeatable
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = server_name)]
    source: Vec<String>,
    /// Store the settings of servers without testing them
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    node: NodeArgs,
}

/// A stream of the file, and a node that can change it.
struct Target {
    client: Client,
    desired: DesiredSettings,
}

impl ApplyArgs {
    pub(super) fn run(&self) -> Result<()> {
        let file = self.read_file()?;
        let fleet = Fleet::open(&self.node.cluster)?;
        let mut targets = self.targets(&fleet, &file)?;
        let unlisted = self.unlisted(&fleet, &file);
        let mut plans = plan(&targets).context("nothing was changed")?;
        file.refuse(problems(&file, &plans))?;
        file.refuse(self.check(&file, &targets, &mut plans)?)?;
        let may_be_mistyped = warn_of_streams_without_servers(&file, &mut plans);

        let text = diff::text(&plans, &unlisted);
        let mut fields = diff::json(&plans, &unlisted);
        fields["dry_run"] = self.confirm.is_dry_run().into();
        let count = diff::changes(&plans).count();
        if count == 0 {
            detail(&text)?;
            return done("Nothing to change.", fields);
        }
        if self.confirm.is_dry_run() {
            detail(&text)?;
            return done(&format!("Dry run: {} not applied.", counted(count)), fields);
        }
        let question = format!("Apply {}?", counted(count));
        if may_be_mistyped || diff::changes(&plans).any(|(_, change)| change.is_pruning) {
            self.confirm.insist(&question, &text)?;
        } else {
            self.confirm.proceed(&question, || Ok(text))?;
        }
        self.apply_all(&mut targets, &plans)?;
        verify(&targets).map_err(|error| Incomplete(format!("{error:#}")))?;
        done(&format!("Applied {}.", counted(count)), fields)
    }

    /// Keeps only the stream that `--stream` names.
    fn read_file(&self) -> Result<SettingsFile> {
        let mut file = SettingsFile::read(&self.file)?;
        if let Some(only) = &self.node.stream.stream {
            file.streams.retain(|name, _| name == only);
            ensure!(!file.streams.is_empty(), "The file has no stream '{only}'.");
        }
        for source in &self.source {
            let section = Section::named(Kind::Server, source);
            ensure!(
                file.streams.values().any(|all| all.contains_key(&section)),
                "--source: the file has no server {source}"
            );
        }
        Ok(file)
    }

    fn targets(&self, fleet: &Fleet<'_>, file: &SettingsFile) -> Result<BTreeMap<String, Target>> {
        let mut targets = BTreeMap::new();
        for (name, sections) in &file.streams {
            let is_listed =
                |source: &&String| sections.contains_key(&Section::named(Kind::Server, *source));
            let mut sources = self.source.iter().filter(is_listed);
            let source = sources.next().cloned();
            ensure!(
                sources.all(|other| Some(other) == source.as_ref()),
                "--source: give only one server of the stream '{name}'"
            );
            let exists = fleet.names().contains(&name.as_str());
            let sections = sections.iter();
            let desired = DesiredSettings {
                new_stream: (!exists).then(|| name.clone()),
                request: Request {
                    sections: sections
                        .map(|(at, table)| (at.clone(), table.values.clone()))
                        .collect(),
                    prune: self.prune,
                    source,
                },
            };
            let client = locate(fleet, if exists { name } else { DEFAULT });
            let client = client.with_context(|| format!("nothing was changed: stream '{name}'"))?;
            targets.insert(name.clone(), Target { client, desired });
        }
        Ok(targets)
    }

    fn unlisted(&self, fleet: &Fleet<'_>, file: &SettingsFile) -> Vec<String> {
        let streams = fleet.status().overview.iter().flat_map(|all| &all.streams);
        streams
            .map(|stream| stream.name.clone())
            .filter(|name| !file.streams.contains_key(name) && self.node.stream.stream.is_none())
            .collect()
    }

    /// Has the nodes check each change, and adds their warnings to it.
    fn check(
        &self,
        file: &SettingsFile,
        targets: &BTreeMap<String, Target>,
        plans: &mut [StreamPlan],
    ) -> Result<Vec<Mistake>> {
        let mut mistakes = Vec::new();
        for StreamPlan { name, plan } in plans {
            for change in &mut plan.changes {
                match self.send(&targets[name], &change.section, true) {
                    Ok(warnings) => change.warnings.extend(warnings),
                    Err(ClientError::Refused(refusal)) => {
                        let mut text = format!("{}: {refusal}", change.section.path(name));
                        if change.section.kind == Kind::Server
                            && refusal.code == ErrorCode::Unavailable
                        {
                            text = format!(
                                "{}. To store it anyway, add --force",
                                text.trim_end_matches('.')
                            );
                        }
                        mistakes.push((file.line(name, &change.section, None), text));
                    }
                    Err(error) => return Err(error).context("nothing was changed"),
                }
            }
        }
        Ok(mistakes)
    }

    fn apply_all(
        &self,
        targets: &mut BTreeMap<String, Target>,
        plans: &[StreamPlan],
    ) -> Result<()> {
        let total = diff::changes(plans).count();
        for (done, (name, change)) in diff::changes(plans).enumerate() {
            let target = targets.get_mut(name).expect("each plan has a target");
            if let Err(error) = self.apply(name, target, change) {
                let cause = with_stream_option(&format!("{error:#}"), name);
                bail!(Incomplete(format!(
                    "{}: {cause}\nStopped after {done} of {}. Run the command again to continue.",
                    change.section.path(name),
                    counted(total)
                )));
            }
        }
        Ok(())
    }

    /// Makes one change, and waits for what the later ones depend on.
    fn apply(&self, name: &str, target: &mut Target, change: &Change) -> Result<()> {
        let mut advice = self.send(target, &change.section, false)?;
        advice.retain(|text| !change.warnings.contains(text));
        let mut warnings = Vec::from_iter(advice.into_iter().map(Warning::Advice));
        if creates_stream(change) {
            target.client = self.await_stream(name)?;
            target.desired.new_stream = None;
        } else if change.section.kind == Kind::Failover {
            warnings.extend(policy::check_outcome(&target.client)?);
        } else if change.sets_source() {
            let outcome = wait_until_streaming(&target.client);
            ensure!(
                self.force || !keeps_failing(&target.client),
                "{}",
                outcome.trim_end()
            );
        }
        let path = change.section.path(name);
        for warning in warnings {
            warn(
                warning
                    .map(|text| with_stream_option(&format!("{path}: {}", printable(text)), name)),
            );
        }
        Ok(())
    }

    /// Returns the node's warnings.
    fn send(
        &self,
        target: &Target,
        section: &Section,
        dry_run: bool,
    ) -> Result<Vec<String>, ClientError> {
        let request = endpoints::APPLY_SETTINGS.body(&SectionChange {
            desired: target.desired.clone(),
            section: section.clone(),
            dry_run,
            force: self.force,
        });
        Ok(target.client.call(&request)?.parse()?.warnings)
    }

    fn await_stream(&self, name: &str) -> Result<Client> {
        let mut poll = Poll::start();
        loop {
            match Fleet::open(&self.node.cluster).and_then(|fleet| locate(&fleet, name)) {
                Err(_) if !poll.is_over(CREATE_TIMEOUT) => poll.pause(),
                found => return found.context("the stream was created, but has not started"),
            }
        }
    }
}

/// Finds a node that stores the stream. All changes then go to that node, and none is repeated elsewhere.
fn locate(fleet: &Fleet<'_>, name: &str) -> Result<Client> {
    fleet.ask_one(name, |client| {
        let client = client.clone().in_stream(Some(name.to_owned()));
        fetch(&client).map(|_| client)
    })
}

fn plan(targets: &BTreeMap<String, Target>) -> Result<Vec<StreamPlan>> {
    let plans = targets.iter().map(|(name, target)| {
        let request = endpoints::DIFF_SETTINGS.body(&target.desired);
        let diff = target.client.call(&request).and_then(|json| json.parse());
        Ok(StreamPlan {
            name: name.clone(),
            plan: diff.with_context(|| format!("stream '{name}'"))?.plan,
        })
    });
    plans.collect()
}

fn problems(file: &SettingsFile, plans: &[StreamPlan]) -> Vec<Mistake> {
    let mut mistakes = Vec::new();
    for StreamPlan { name, plan } in plans {
        mistakes.extend(mistyped_stream(file, name, &plan.changes));
        for problem in &plan.problems {
            let line = file.line(name, &problem.section, problem.key.as_deref());
            let text = format!("{}: {}", problem.section.path(name), problem.text);
            mistakes.push((line, with_stream_option(&text, name)));
        }
        // An optional secret, such as a webhook's headers, would otherwise be lost without a word.
        for change in plan.changes.iter().filter(|one| one.action == Action::Add) {
            let table = file.streams[name].get(&change.section);
            for (line, key) in table.iter().flat_map(|table| &table.omitted_secrets) {
                let text = format!(
                    "{}: {key}: missing. The file marks it as set, but none is stored. Add {key}_file or \
                     {key}_env, or delete the comment",
                    change.section.path(name)
                );
                mistakes.push((*line, text));
            }
        }
    }
    mistakes
}

/// A typo in a header below a stream's own would otherwise create a stream.
fn mistyped_stream(file: &SettingsFile, name: &str, changes: &[Change]) -> Option<Mistake> {
    let own = Section::of(Kind::Stream);
    let is_new = changes.iter().any(creates_stream);
    let is_described = !file.streams[name][&own].values.is_empty() || has_server(file, name);
    let text = format!(
        "there is no stream '{name}'. Check its name. To create it, give it a server, or `copies` in \
         [streams.{name}]"
    );
    (is_new && !is_described).then(|| (file.line(name, &own, None), text))
}

/// A typo in a stream's own header looks like a new stream without a server. One with a server needs
/// `--source`, which shows the intent. Returns whether it has warned.
fn warn_of_streams_without_servers(file: &SettingsFile, plans: &mut [StreamPlan]) -> bool {
    let mut has_warned = false;
    for StreamPlan { name, plan } in plans {
        let creation = plan.changes.iter_mut().find(|one| creates_stream(one));
        if let Some(change) = creation.filter(|_| !has_server(file, name)) {
            change.warnings.push(format!(
                "this creates the stream '{name}' without a server. If you meant an existing stream, \
                 correct its name"
            ));
            has_warned = true;
        }
    }
    has_warned
}

fn creates_stream(change: &Change) -> bool {
    change.section.kind == Kind::Stream && change.action == Action::Add
}

fn has_server(file: &SettingsFile, stream: &str) -> bool {
    let mut sections = file.streams[stream].keys();
    sections.any(|section| section.kind == Kind::Server)
}

/// Fails if the cluster still differs from the file, as after another operator's change or a failover.
fn verify(targets: &BTreeMap<String, Target>) -> Result<()> {
    let plans = plan(targets).context("The changes were made, but could not be verified")?;
    let mut differing = Vec::new();
    for StreamPlan { name, plan } in &plans {
        let changes = plan.changes.iter().map(|change| &change.section);
        let problems = plan.problems.iter().map(|problem| &problem.section);
        differing.extend(changes.chain(problems).map(|section| section.path(name)));
    }
    ensure!(
        differing.is_empty(),
        "The changes were made, but these still differ from the file: {}. Run the command again.",
        differing.join(", ")
    );
    Ok(())
}

fn counted(changes: usize) -> String {
    match changes {
        1 => "1 change".to_owned(),
        _ => format!("{changes} changes"),
    }
}
