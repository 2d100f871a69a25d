//! Inspects and recovers a cluster that has several streams.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use kingbus_base::types::NodeId;
use kingbus_host::recovery::{
    CopyCondition, DataDirectory, LogSummary, Outcome, RecoveryPlan, StreamPlan,
};
use kingbus_host::{CopyId, Saved};
use kingbus_log::NewCluster;
use kingbus_log::members::configured;
use kingbus_platform::config::stream::copy_directory;
use kingbus_store::disk::copies;
use kingbus_store::disk::data_dir::Directory;
use kingbus_store::disk::open::{self, OpenError};
use kingbus_store::node::identity::Identity;
use serde_json::{Value, json};

use super::{ONE_NODE_ONLY, RecoverArgs, force};
use crate::offline::stopped_node::{StoppedNode, config_of};
use crate::status::text::table;
use crate::terminal::output::{Incomplete, detail, done};
use crate::terminal::warning::{Warning, warn};

const UNRECOVERED: [Outcome; 3] = [Outcome::NoCopy, Outcome::Undecided, Outcome::Diverged];

/// Reads the registry and all copies in a data directory.
pub(super) fn inspect(
    directory: &Directory,
    cluster: &Identity,
    default: LogSummary,
) -> Result<DataDirectory> {
    let data = directory.path();
    let saved = copies::load(data).unwrap_or_else(|error| {
        warn(Warning::Advice(error.to_string()));
        Saved::default()
    });
    let mut logs = BTreeMap::new();
    for copy in copies::list(data)? {
        let path = copy_directory(data, &copy);
        let log = match open::open(&path, cluster.of_stream(copy.stream).server_uuid) {
            Ok(opened) => Some(LogSummary::of(&opened.recovered)),
            Err(OpenError::Corrupt(corruption)) => {
                warn(Warning::Advice(format!("{}: {corruption}", path.display())));
                None
            }
            Err(OpenError::Failed(text)) => bail!(text),
        };
        logs.insert(copy, log);
    }
    let member = match Identity::node_of(directory)? {
        // Without streams, only the logs are compared.
        None if logs.is_empty() && saved.registry.streams.is_empty() => 0,
        node => node.with_context(|| {
            format!(
                "{} has no valid node.toml. Copy the whole data directory.",
                data.display()
            )
        })?,
    };
    Ok(DataDirectory {
        member: NodeId(member),
        default,
        saved,
        copies: logs,
    })
}

impl RecoverArgs {
    pub(super) fn recover_fleet(
        &self,
        node: &StoppedNode,
        plan: &RecoveryPlan,
        mut fields: Value,
    ) -> Result<()> {
        let rows = Vec::from_iter(plan.streams.iter().map(row));
        let heads = ["STREAM", "STATE", "COPIES BY NODE"];
        detail(&format!("\n{}\n{}", table(heads, &rows), warnings(plan)))?;
        fields["streams"] = plan.streams.iter().map(to_json).collect();
        fields["lost_nodes"] = json!(plan.lost_nodes);
        if !self.force_new_cluster {
            let mut text = "Nothing was changed. To recover, add --force-new-cluster.".to_owned();
            if plan.cluster.is_some() {
                text += ONE_NODE_ONLY;
            }
            return done(&text, fields);
        }
        let Some(cluster) = &plan.cluster else {
            return self.recover_own_copies(node, plan, fields);
        };
        let own = NodeId(node.config.node());
        let members = cluster.learners.iter().map(|member| member.id);
        let members = nodes([own].into_iter().chain(members));
        let effect = format!(
            "Starts a new cluster on {members}, with the streams as listed above.{ONE_NODE_ONLY}\n"
        );
        if !self
            .confirm
            .proceed("Force a new cluster?", || Ok(effect))?
        {
            return Ok(());
        }
        force(&node.config, &node.identity, cluster)?;
        let mut except = names(left_out(plan));
        if !except.is_empty() {
            except.insert_str(0, ", except for ");
        }
        let text = format!(
            "Recovered{except}. Start {members} with the existing data, and watch `kingbus streams list`. \
             If fewer than three voters are left, use `kingbus members promote` or `kingbus members add`."
        );
        done(&text, fields)?;
        ensure_recovered(left_out(plan))
    }

    /// Recovers streams while the default one has a quorum, so that its log must not be written.
    fn recover_own_copies(
        &self,
        node: &StoppedNode,
        plan: &RecoveryPlan,
        fields: Value,
    ) -> Result<()> {
        let chosen = plan.streams.iter().filter_map(|stream| {
            Some(CopyId {
                stream: stream.id,
                member: chosen_member(stream)?,
                name: stream.name.clone(),
            })
        });
        let own = configured(NodeId(node.config.node()));
        let (here, elsewhere): (Vec<_>, Vec<_>) =
            chosen.partition(|copy| configured(copy.member) == own);
        let mut text =
            "Nothing was changed: no stream is to be recovered from this node.\n".to_owned();
        if !here.is_empty() {
            let names = names(here.iter().map(|copy| &copy.name));
            let effect = format!("Continues these streams from this node's copies: {names}.\n");
            if !self
                .confirm
                .proceed("Recover the streams?", || Ok(effect))?
            {
                return Ok(());
            }
            for copy in here {
                let identity = node.identity.of_stream(copy.stream);
                force(
                    &config_of(&node.config, copy),
                    &identity,
                    &NewCluster::default(),
                )?;
            }
            text = format!("Recovered {names}.\n");
        }
        if !elsewhere.is_empty() {
            let others = nodes(elsewhere.iter().map(|copy| copy.member));
            text += &format!("Run this command on {others} too, with the same survivors.\n");
        }
        text += "Start the survivors, and run `kingbus members drain` and `kingbus members remove` for each \
                 lost node.";
        done(&text, fields)?;
        ensure_recovered(left_out(plan).chain(elsewhere.iter().map(|copy| &copy.name)))
    }
}

/// Returns the streams that no survivor will recover.
fn left_out(plan: &RecoveryPlan) -> impl Iterator<Item = &String> {
    plan.streams
        .iter()
        .filter(|stream| UNRECOVERED.contains(&stream.outcome))
        .map(|stream| &stream.name)
}

fn ensure_recovered<'a>(remaining: impl Iterator<Item = &'a String>) -> Result<()> {
    let names = names(remaining);
    if !names.is_empty() {
        bail!(Incomplete(format!(
            "These streams were not recovered: {names}. See the advice above."
        )));
    }
    Ok(())
}

fn chosen_member(stream: &StreamPlan) -> Option<NodeId> {
    match stream.outcome {
        Outcome::Recover(member) => Some(member),
        Outcome::HasQuorum | Outcome::Undecided | Outcome::Diverged | Outcome::NoCopy => None,
    }
}

fn row(stream: &StreamPlan) -> [String; 3] {
    let state = match stream.outcome {
        Outcome::Recover(member) => format!("no quorum; recover from node {}", configured(member)),
        outcome => outcome_name(outcome).replace('-', " "),
    };
    let copies = stream.copies.iter().map(|(member, condition)| {
        let node = configured(*member);
        match condition {
            CopyCondition::Present { transactions: 1 } => format!("{node}: 1 transaction"),
            CopyCondition::Present { transactions } => {
                format!("{node}: {transactions} transactions")
            }
            other => format!("{node}: {}", condition_name(*other)),
        }
    });
    [
        stream.name.clone(),
        state,
        Vec::from_iter(copies).join(", "),
    ]
}

fn to_json(stream: &StreamPlan) -> Value {
    let copies = stream.copies.iter().map(|(member, condition)| {
        let mut copy = json!({ "node": configured(*member), "state": condition_name(*condition) });
        if let CopyCondition::Present { transactions } = condition {
            copy["transactions"] = json!(transactions);
        }
        copy
    });
    json!({
        "name": stream.name,
        "state": outcome_name(stream.outcome),
        "recover_from": chosen_member(stream).map(configured),
        "copies": Vec::from_iter(copies),
    })
}

fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::HasQuorum => "has-quorum",
        Outcome::Recover(_) => "no-quorum",
        Outcome::Undecided => "undecided",
        Outcome::Diverged => "diverged",
        Outcome::NoCopy => "no-known-copy",
    }
}

fn condition_name(condition: CopyCondition) -> &'static str {
    match condition {
        CopyCondition::Present { .. } => "present",
        CopyCondition::Uninspected => "uninspected",
        CopyCondition::Empty => "empty",
        CopyCondition::Corrupt => "corrupt",
        CopyCondition::Lost => "lost",
    }
}

/// Describes what the recovery leaves out, and what to do about it.
fn warnings(plan: &RecoveryPlan) -> String {
    let mut text = String::new();
    if !plan.lost_nodes.is_empty() {
        text += &format!(
            "Treated as lost: {}. If one of them has survived, give its data directory or list it in \
             --survivors.\n",
            nodes(plan.lost_nodes.iter().copied())
        );
    }
    let copies = plan.streams.iter().flat_map(|stream| &stream.copies);
    let uninspected = copies.filter(|(_, condition)| **condition == CopyCondition::Uninspected);
    let uninspected = Vec::from_iter(uninspected.map(|(member, _)| *member));
    if !uninspected.is_empty() {
        text += &format!(
            "The copies on {} are assumed to be intact. Give the data directories to check that.\n",
            nodes(uninspected.into_iter())
        );
    }
    if plan.cluster.is_none() {
        text += "The stream 'default' has a quorum without this node, and is left as it is.\n";
    }
    for outcome in UNRECOVERED {
        let streams = plan
            .streams
            .iter()
            .filter(|stream| stream.outcome == outcome);
        let names = names(streams.clone().map(|stream| &stream.name));
        let nodes = nodes(streams.flat_map(|stream| stream.copies.keys().copied()));
        text += &match outcome {
            _ if names.is_empty() => continue,
            Outcome::NoCopy => format!(
                "Cannot recover {names}: no survivor has a usable copy. The last copies may be on {nodes}, \
                 so do not erase any data there.\n"
            ),
            Outcome::Undecided => format!(
                "Cannot decide on {names} without comparing the copies. Give the survivors' data \
                 directories, or recover the most complete copy with --stream.\n"
            ),
            _ => format!(
                "Cannot recover {names}: the copies have different histories. Recover the one to keep with \
                 --stream, and rebuild the others.\n"
            ),
        };
    }
    text
}

fn names<'a>(all: impl Iterator<Item = &'a String>) -> String {
    Vec::from_iter(all.map(|name| format!("'{name}'"))).join(", ")
}

fn nodes(members: impl Iterator<Item = NodeId>) -> String {
    let all = std::collections::BTreeSet::from_iter(members.map(configured));
    let noun = if all.len() == 1 { "node" } else { "nodes" };
    format!(
        "{noun} {}",
        Vec::from_iter(all.iter().map(NodeId::to_string)).join(", ")
    )
}
