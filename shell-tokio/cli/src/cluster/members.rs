//! Implements `kingbus members`, which shows and changes cluster membership.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use clap::Subcommand;
use kingbus_admin_api::cluster::{Change, ExpectedVoters};
use kingbus_admin_api::endpoints;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::states::MemberRole;
use kingbus_api::status::{MemberStatus, Status};
use kingbus_node::members::replacement::{Replacement, needs_adding};
use serde_json::{Value, json};

use super::leader::transfer_stall;
use super::members_preview::{check_demotion, drain_stall, removal, replacement};
use super::stop_check::StopCheckArgs;
use super::stream;
use crate::client::node_args::{ClusterArgs, NodeArgs};
use crate::client::polling::{Poll, poll_after_change};
use crate::client::{Client, ClientError, Json, note};
use crate::status::{fetch_status, text};
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, is_json, message, pretty, show};
use crate::terminal::stall::StallArgs;

/// Polling interval while a node catches up.
const PAUSE: Duration = Duration::from_secs(2);

/// A running node sends a health report within this time.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval at which a waiting command repeats that the new node is unreachable.
const REMINDER_PAUSE: Duration = Duration::from_secs(60);

/// Maximum number of retries of a change that raced with one made by the leader itself.
const CONFLICT_RETRIES_MAX: u32 = 5;

/// The leader assigns a new node ID to a rejoining node within this time.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// List the members, with their role, lag and disk usage
    List(NodeArgs),
    /// Add a node as a learner, which replicates and serves the binlog but does not vote
    Add {
        #[command(flatten)]
        node: NodeArgs,
        /// The new node's cluster.id
        id: u64,
        /// The new node's peer address, as HOST:PORT
        address: String,
        /// Promote it to voter once it has caught up, and wait for that
        #[arg(long)]
        voter: bool,
    },
    /// Change a member's peer address. The node keeps its ID and its data
    Update {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Node ID
        id: u64,
        /// The new peer address, as HOST:PORT
        address: String,
    },
    /// Promote learners that have caught up to voters
    Promote {
        #[command(flatten)]
        node: NodeArgs,
        /// Node IDs
        #[arg(required = true)]
        ids: Vec<u64>,
        /// Remove this node in the same step; may be repeated
        #[arg(long, value_name = "ID")]
        remove: Vec<u64>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Demote voters to learners
    Demote {
        #[command(flatten)]
        node: NodeArgs,
        /// Node IDs
        #[arg(required = true)]
        ids: Vec<u64>,
        #[command(flatten)]
        stall: StallArgs,
    },
    /// Remove nodes from the cluster
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// Node IDs
        #[arg(required = true)]
        ids: Vec<u64>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Replace a node: add the new one, wait until it has caught up, and remove the old one
    Replace {
        #[command(flatten)]
        node: NodeArgs,
        /// ID of the node to remove
        old: u64,
        /// The new node's cluster.id. The node must be running
        new: u64,
        /// The new node's peer address, as HOST:PORT
        address: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Set the number of voters below which the alert voters-missing is raised
    Expect {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Number of voters
        count: u32,
    },
    /// Check that every stream keeps a caught-up quorum if this node stops now
    ///
    /// Exits with 0 if so, and otherwise with 1. It reserves nothing, so stop only one node at a time.
    OkToStop(StopCheckArgs),
    /// Move all streams off a node, and keep new ones away from it
    Drain {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Node ID
        id: u64,
        #[command(flatten)]
        stall: StallArgs,
    },
    /// Let a drained node take streams again
    Undrain {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Node ID
        id: u64,
    },
    /// Rejoin this node under a new node ID after its disk was replaced
    Rejoin {
        #[command(flatten)]
        node: NodeArgs,
    },
}

impl MembersCommand {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        let (node, changes) = match self {
            MembersCommand::List(node) => {
                let client = node.client()?;
                return show(&match is_json() {
                    true => pretty(&with_health(
                        client.call(&endpoints::MEMBERS)?,
                        &fetch_status(&client)?.status,
                    )?),
                    false => text::nodes(&fetch_status(&client)?),
                });
            }
            MembersCommand::Replace {
                node,
                old,
                new,
                address,
                confirm,
            } => return replace(&node.client()?, old, new, address, &confirm),
            MembersCommand::Expect { cluster, count } => {
                let body = ExpectedVoters { voters: count };
                cluster
                    .client()?
                    .call(&endpoints::EXPECT_VOTERS.body(&body))?;
                return message(&format!("The expected number of voters is now {count}."));
            }
            MembersCommand::OkToStop(check) => return check.run(),
            MembersCommand::Drain { cluster, id, stall } => {
                let client = cluster.client()?;
                if !stall.proceed(drain_stall(&client, id))? {
                    return Ok(());
                }
                stream::drain(&client, id)?;
                return message(&format!("Node {id} is drained."));
            }
            MembersCommand::Undrain { cluster, id } => {
                cluster.client()?.call(&endpoints::UNDRAIN.of(id))?;
                return message(&format!("Node {id} can take streams again."));
            }
            MembersCommand::Update {
                cluster,
                id,
                address,
            } => {
                let address = address.trim().to_owned();
                let update = Change::Update { node: id, address };
                let text = describe(&update);
                change(&cluster.client()?, vec![update])?;
                return message(&text);
            }
            MembersCommand::Rejoin { node } => {
                node.cluster.require_one_node()?;
                return rejoin(&node.client()?);
            }
            MembersCommand::Add {
                node,
                id,
                address,
                voter: true,
            } => return add_voter(&node.client()?, id, address),
            MembersCommand::Add {
                node, id, address, ..
            } => (node, vec![add(id, address, false)]),
            MembersCommand::Promote {
                node,
                ids,
                remove,
                confirm,
            } => {
                let effect = || removal(&node.client()?, &remove, &ids);
                let is_harmless = remove.is_empty() && !confirm.is_dry_run();
                if !is_harmless && !confirm.proceed("Change the membership?", effect)? {
                    return Ok(());
                }
                let promoted = ids.into_iter().map(Change::Promote);
                let removed = remove.into_iter().map(Change::Remove);
                (node, promoted.chain(removed).collect())
            }
            MembersCommand::Demote { node, ids, stall } => {
                if stall.is_dry_run() {
                    check_demotion(&node.client()?, &ids)?;
                }
                if !stall.proceed(transfer_stall(&node.client()?, |leader| {
                    ids.contains(&leader)
                }))? {
                    return Ok(());
                }
                (node, ids.into_iter().map(Change::Demote).collect())
            }
            MembersCommand::Remove { node, ids, confirm } => {
                let effect = || removal(&node.client()?, &ids, &[]);
                if !confirm.proceed("Remove from the cluster?", effect)? {
                    return Ok(());
                }
                (node, ids.into_iter().map(Change::Remove).collect())
            }
        };
        let text: Vec<String> = changes.iter().map(describe).collect();
        change(&node.client()?, changes)?;
        message(&text.join("\n"))
    }
}

fn describe(change: &Change) -> String {
    match change {
        Change::Add { node, .. } => format!("Added node {node} as a learner."),
        Change::Update { node, address } => format!(
            "The address of node {node} is now {address}. Make sure that its own cluster.nodes has this \
             address, and restart it."
        ),
        Change::Promote(node) => format!("Promoted node {node} to voter."),
        Change::Demote(node) => format!("Demoted node {node} to learner."),
        Change::Remove(node) => format!("Removed node {node}."),
    }
}

fn add(node: u64, address: String, voter: bool) -> Change {
    Change::Add {
        node,
        address,
        voter,
    }
}

fn change(client: &Client, changes: Vec<Change>) -> Result<(), ClientError> {
    client
        .call(&endpoints::CHANGE_MEMBERS.body(&changes))
        .map(drop)
}

fn members(client: &Client) -> Result<Vec<MemberStatus>> {
    Ok(client.call(&endpoints::MEMBERS)?.parse()?)
}

fn find(members: &[MemberStatus], id: u64) -> Option<&MemberStatus> {
    members.iter().find(|member| member.node == id)
}

fn is_to_vote(member: &MemberStatus) -> bool {
    member.role == MemberRole::Voter || member.becomes_voter
}

/// Adds a node and waits until it is a voter. Resumes an interrupted attempt.
fn add_voter(client: &Client, id: u64, address: String) -> Result<()> {
    let before = members(client)?;
    let by_itself = find(&before, id).is_none_or(is_to_vote);
    if needs_adding(&before, id, &address)? {
        add_learner(client, id, address, by_itself)?;
    }
    if !by_itself {
        note("This command promotes the node. If it is interrupted, run it again.");
    }
    when_caught_up(client, id, |members| match find(members, id) {
        Some(member) if member.role == MemberRole::Voter => Ok(Vec::new()),
        Some(member) if by_itself && !is_to_vote(member) => Err(anyhow!(
            "node {id} was demoted in the meantime and remains a learner"
        )),
        Some(_) | None => Ok(vec![Change::Promote(id)]),
    })?;
    message(&format!("Node {id} is now a voter."))
}

/// Replaces node `old` with node `new`. Resumes an interrupted attempt.
fn replace(
    client: &Client,
    old: u64,
    new: u64,
    address: String,
    confirm: &ConfirmArgs,
) -> Result<()> {
    let plan = Replacement::plan(&members(client)?, old, new, &address)?;
    let effect = || {
        let promoted = Vec::from_iter(plan.promotes.then_some(new));
        let removal = replacement(client, old, &promoted)?;
        Ok(format!(
            "Adds node {new} ({address}), and waits until it has caught up.\n{removal}"
        ))
    };
    if !confirm.proceed("Replace the node?", effect)? {
        return Ok(());
    }
    if plan.adds {
        add_learner(client, new, address, false)?;
    }
    if fetch_status(client)?
        .overview
        .is_some_and(|all| stream::count_on(&all, old) > 0)
    {
        note(&format!(
            "Draining node {old}. If you interrupt this command, run it again to finish the replacement."
        ));
        stream::drain(client, old)?;
    }
    when_caught_up(client, new, |members| {
        let votes = find(members, new).is_some_and(|member| member.role == MemberRole::Voter);
        let promoted = (plan.promotes && !votes).then_some(Change::Promote(new));
        Ok(promoted.into_iter().chain([Change::Remove(old)]).collect())
    })?;
    message(&format!(
        "Replaced node {old} with node {new}. You can now stop node {old}."
    ))
}

/// Requests a rejoin and waits for the node's new ID. The node does the rest automatically.
fn rejoin(client: &Client) -> Result<()> {
    let old = client.get(&endpoints::STATUS)?.status.node;
    let mut poll = Poll::start();
    client.call(&endpoints::REJOIN)?;
    while !poll.is_over(REJOIN_TIMEOUT) {
        poll.pause();
        // The node does not respond while it restarts.
        if let Ok(Status { node, .. }) = client.get(&endpoints::STATUS).map(|now| now.status)
            && node != old
        {
            let text = format!(
                "Node {old} has rejoined as node {node}. If it was a voter, it votes again once it has \
                 caught up. Watch its progress with `kingbus status`."
            );
            return done(&text, json!({ "node": node }));
        }
    }
    Err(anyhow!(
        "the leader has not contacted node {old} yet; the node keeps waiting. It must still be a member at \
         the same address, and the other voters must have quorum. Check `kingbus status` on another node"
    ))
}

fn add_learner(client: &Client, id: u64, address: String, voter: bool) -> Result<()> {
    change(client, vec![add(id, address, voter)])?;
    note(&format!(
        "Added node {id} as a learner. Waiting for it to catch up."
    ));
    Ok(())
}

/// Retries the outstanding membership changes until the new node has caught up, printing its lag in
/// the meantime.
fn when_caught_up(
    client: &Client,
    id: u64,
    lacking: impl Fn(&[MemberStatus]) -> Result<Vec<Change>>,
) -> Result<()> {
    let (begun, mut told, mut overtaken) = (Instant::now(), String::new(), 0);
    let mut reminder = begun + FIRST_REPORT_TIMEOUT;
    loop {
        let members = poll_after_change("`kingbus members`, and run this command again", || {
            client.get(&endpoints::MEMBERS)
        })?;
        let changes = lacking(&members)?;
        // A node announces its version with its first message.
        let unseen = find(&members, id).filter(|member| member.supported_version.is_none());
        if let Some(MemberStatus { address, .. }) = unseen.filter(|_| Instant::now() >= reminder) {
            reminder += REMINDER_PAUSE;
            note(&format!(
                "node {id} has not responded at {address} for {} s. Check that it is running with \
                 cluster.id = {id}, join = true and the cluster secret, and that the other nodes can \
                 reach this address. If the address is wrong, press Ctrl-C and run `kingbus members \
                 remove {id}`",
                begun.elapsed().as_secs()
            ));
        }
        if changes.is_empty() {
            return Ok(());
        }
        match change(client, changes) {
            Ok(()) => return Ok(()),
            Err(ClientError::Refused(Refusal {
                code: ErrorCode::InProgress | ErrorCode::AlreadyVoter,
                ..
            })) if overtaken < CONFLICT_RETRIES_MAX => {
                overtaken += 1;
            }
            // The node has not caught up, or has not been seen yet.
            Err(ClientError::Refused(Refusal { code, text }))
                if code == ErrorCode::NotCaughtUp
                    || (code == ErrorCode::WouldLoseQuorum
                        && begun.elapsed() < FIRST_REPORT_TIMEOUT) =>
            {
                if text != told {
                    // Drop the advice, which is meant for an operator who is not waiting.
                    note(text.split_once("; ").map_or(&text, |(lacks, _)| lacks));
                }
                told = text;
            }
            Err(error) => return Err(error.into()),
        }
        sleep(PAUSE);
    }
}

/// Adds to each member what the table shows besides the membership.
fn with_health(mut json: Json<Vec<MemberStatus>>, status: &Status) -> Result<Value, ClientError> {
    let members = json.parse()?;
    let objects = json.value.as_array_mut().into_iter().flatten();
    for (member, fields) in members.iter().zip(objects.filter_map(Value::as_object_mut)) {
        let node = status.nodes.iter().find(|node| node.node == member.node);
        let current = node.filter(|node| !status.is_unreachable(node.node));
        let report = current.and_then(|node| node.report.as_ref());
        let lag = report.map(|report| status.commit.saturating_sub(report.applied));
        fields.insert("reachable".to_owned(), report.is_some().into());
        fields.insert("lag_entries".to_owned(), lag.into());
    }
    Ok(json.value)
}
