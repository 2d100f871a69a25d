//! Implements `kingbus members`, which shows and changes cluster membership.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Subcommand;
use kingbus_core::api::refusal::{ErrorCode, Refusal};
use kingbus_core::api::states::MemberRole;
use kingbus_core::api::status::{MemberStatus, Status};
use kingbus_core::base::version::Version;

use super::client::{Client, Method, note};
use super::confirm::ConfirmArgs;
use super::members_preview::removal;
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::status::fetch_status;
use super::status_text;
use crate::http::members::Change;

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

/// What is done with members.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// List the members
    List {
        #[command(flatten)]
        node: NodeArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a node as a learner: it gets the log and serves replicas, and has no vote
    Add {
        #[command(flatten)]
        node: NodeArgs,
        /// Its cluster.id
        id: u64,
        /// Where other nodes reach it
        address: String,
        /// Have the leader make it a voter when it has caught up, and wait for that
        #[arg(long)]
        voter: bool,
    },
    /// Make learners that have caught up voters
    Promote {
        #[command(flatten)]
        node: NodeArgs,
        /// Their numbers
        #[arg(required = true)]
        ids: Vec<u64>,
        /// Remove this node in the same step; may be repeated
        #[arg(long, value_name = "ID")]
        remove: Vec<u64>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Make voters learners
    Demote {
        #[command(flatten)]
        node: NodeArgs,
        /// Their numbers
        #[arg(required = true)]
        ids: Vec<u64>,
    },
    /// Remove nodes from the cluster
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// Their numbers
        #[arg(required = true)]
        ids: Vec<u64>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Put a new node in the place of another one: adds it, waits until it has caught up, then removes the
    /// old one
    Replace {
        #[command(flatten)]
        node: NodeArgs,
        /// The node that goes
        old: u64,
        /// The `cluster.id` of the new one, which runs already
        new: u64,
        /// Where other nodes reach the new one
        address: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Bring back this node after its disk was replaced: it takes a new number, gets the log, and votes again
    Rejoin {
        #[command(flatten)]
        node: NodeArgs,
    },
}

impl MembersCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<(), String> {
        let (node, changes) = match self {
            MembersCommand::List { node, json } => {
                let value = node.client()?.ask(Method::Get, "/members")?;
                if json {
                    return say(&pretty(&value));
                }
                let members: Vec<MemberStatus> = serde_json::from_value(value)
                    .map_err(|error| format!("members of another version ({error}): use --json"))?;
                return say(&members.iter().map(status_text::member).collect::<String>());
            }
            MembersCommand::Replace {
                node,
                old,
                new,
                address,
                confirm,
            } => return replace(&node.client()?, old, new, address, &confirm),
            MembersCommand::Rejoin { node } => return rejoin(&node.client()?),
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
                let effect = || removal(&fetch_status(&node.client()?)?.status, &remove, &ids);
                let is_harmless = remove.is_empty() && !confirm.is_dry_run();
                if !is_harmless && !confirm.proceed("Change the members?", effect)? {
                    return Ok(());
                }
                let promoted = ids.into_iter().map(Change::Promote);
                let removed = remove.into_iter().map(Change::Remove);
                (node, promoted.chain(removed).collect())
            }
            MembersCommand::Demote { node, ids } => {
                (node, ids.into_iter().map(Change::Demote).collect())
            }
            MembersCommand::Remove { node, ids, confirm } => {
                let effect = || removal(&fetch_status(&node.client()?)?.status, &ids, &[]);
                if !confirm.proceed("Remove from the cluster?", effect)? {
                    return Ok(());
                }
                (node, ids.into_iter().map(Change::Remove).collect())
            }
        };
        change(&node.client()?, changes)?;
        say("done: a majority of the voters knows it\n")
    }
}

fn add(node: u64, address: String, voter: bool) -> Change {
    Change::Add {
        node,
        address,
        voter,
    }
}

fn change(client: &Client, changes: Vec<Change>) -> Result<(), Refusal> {
    let body = serde_json::to_value(changes).expect("changes are always encodable");
    client.call(Method::Post(body), "/members").map(drop)
}

fn members(client: &Client) -> Result<Vec<MemberStatus>, String> {
    let value = client.ask(Method::Get, "/members")?;
    serde_json::from_value(value).map_err(|error| format!("members of another version ({error})"))
}

fn find(members: &[MemberStatus], id: u64) -> Option<&MemberStatus> {
    members.iter().find(|member| member.node == id)
}

fn is_to_vote(member: &MemberStatus) -> bool {
    member.role == MemberRole::Voter || member.becomes_voter
}

/// Adds a node and waits until it is a voter. Resumes an interrupted attempt.
fn add_voter(client: &Client, id: u64, address: String) -> Result<(), String> {
    let before = members(client)?;
    let cluster_version = client.ask(Method::Get, "/status")?["speaks"].as_u64();
    let by_itself = match find(&before, id) {
        Some(member) => is_to_vote(member),
        None => cluster_version >= Some(Version::SECOND.0.into()),
    };
    add_missing(client, &before, id, add(id, address, by_itself))?;
    if !by_itself {
        note("only this command promotes the node: if it is interrupted, run it again");
    }
    when_caught_up(client, id, |members| match find(members, id) {
        Some(member) if member.role == MemberRole::Voter => Ok(Vec::new()),
        Some(member) if by_itself && !is_to_vote(member) => Err(format!(
            "node {id} was demoted meanwhile, and stays a learner"
        )),
        Some(_) | None => Ok(vec![Change::Promote(id)]),
    })?;
    say(&format!("done: node {id} is a voter\n"))
}

/// Replaces node `old` with node `new`. Resumes an interrupted attempt.
fn replace(
    client: &Client,
    old: u64,
    new: u64,
    address: String,
    confirm: &ConfirmArgs,
) -> Result<(), String> {
    let before = members(client)?;
    let Some(leaves) = find(&before, old) else {
        return Err(format!(
            "node {old} is not a member: nothing is to be replaced"
        ));
    };
    let effect = || {
        let promoted = Vec::from_iter(is_to_vote(leaves).then_some(new));
        let removal = removal(&fetch_status(client)?.status, &[old], &promoted)?;
        Ok(format!(
            "Adds node {new} ({address}), and waits until it has caught up.\n{removal}"
        ))
    };
    if !confirm.proceed("Replace the node?", effect)? {
        return Ok(());
    }
    add_missing(client, &before, new, add(new, address, false))?;
    when_caught_up(client, new, |members| {
        let votes = find(members, new).is_some_and(|member| member.role == MemberRole::Voter);
        let promoted = (is_to_vote(leaves) && !votes).then_some(Change::Promote(new));
        Ok(promoted.into_iter().chain([Change::Remove(old)]).collect())
    })?;
    say(&format!(
        "done: node {new} is there in the place of node {old}, which can be stopped\n"
    ))
}

/// Requests a rejoin and waits for the node's new ID. The node does the rest automatically.
fn rejoin(client: &Client) -> Result<(), String> {
    let (old, begun) = (client.get::<Status>("/status")?.node, Instant::now());
    client.ask(Method::Post(serde_json::json!({})), "/v1/rejoin")?;
    while begun.elapsed() < REJOIN_TIMEOUT {
        sleep(PAUSE);
        // The node does not respond while it restarts.
        if let Ok(Status { node, .. }) = client.get("/status")
            && node != old
        {
            return say(&format!(
                "done: node {old} is node {node} now. It gets the log and checks it; a former voter then \
                 votes again. `kingbus status` shows how far it is\n"
            ));
        }
    }
    Err(format!(
        "no leader has called for node {old} yet, and it goes on waiting. It must still be a member, at the \
         same address, and a majority of the voters must run without it: look at `kingbus status` on \
         another node"
    ))
}

fn add_missing(
    client: &Client,
    members: &[MemberStatus],
    id: u64,
    add: Change,
) -> Result<(), String> {
    if find(members, id).is_some() {
        return Ok(());
    }
    change(client, vec![add])?;
    note(&format!(
        "added node {id} as a learner; waiting for it to catch up"
    ));
    Ok(())
}

/// Retries the outstanding membership changes until the new node has caught up, printing its lag in
/// the meantime.
fn when_caught_up(
    client: &Client,
    id: u64,
    lacking: impl Fn(&[MemberStatus]) -> Result<Vec<Change>, String>,
) -> Result<(), String> {
    let (begun, mut told, mut overtaken) = (Instant::now(), String::new(), 0);
    let mut reminder = begun + FIRST_REPORT_TIMEOUT;
    loop {
        let members = members(client)?;
        let changes = lacking(&members)?;
        // A node announces its version with its first message.
        let unseen = find(&members, id).filter(|member| member.supported_version.is_none());
        if let Some(MemberStatus { address, .. }) = unseen.filter(|_| Instant::now() >= reminder) {
            reminder += REMINDER_PAUSE;
            note(&format!(
                "node {id} has not answered at {address} for {} s. Check that it is running with \
                 cluster.id = {id}, join = true and the cluster's secret, and that the other nodes can \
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
            Err(Refusal {
                code: ErrorCode::InProgress | ErrorCode::AlreadyVoter,
                ..
            }) if overtaken < CONFLICT_RETRIES_MAX => {
                overtaken += 1;
            }
            // The node has not caught up, or has not been seen yet.
            Err(Refusal { code, text })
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
            Err(refusal) => return Err(refusal.text),
        }
        sleep(PAUSE);
    }
}
