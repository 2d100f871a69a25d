//! Serves the endpoints for membership changes and leadership transfer.

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use kingbus_core::api::status::MemberStatus;
use kingbus_core::base::types::NodeId;
use kingbus_core::log::members::MemberChange;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::operations::Started;
use super::signature::JsonBody;
use super::{Done, Port, bad_request};
use crate::config;

/// One change in the body of `POST /members`, for example `{"add": {"node": 4, "address": "h:7307"}}` or
/// `{"promote": 4}`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Change {
    /// Adds a node as a learner.
    Add {
        /// The node's `cluster.id`.
        #[cfg_attr(test, schemars(range(min = 1)))]
        node: u64,
        /// The node's peer address.
        address: String,
        /// Whether the leader promotes the node once it has caught up.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        voter: bool,
    },
    /// Promotes a learner to voter.
    Promote(#[cfg_attr(test, schemars(range(min = 1)))] u64),
    /// Demotes a voter to learner.
    Demote(#[cfg_attr(test, schemars(range(min = 1)))] u64),
    /// Removes a node.
    Remove(#[cfg_attr(test, schemars(range(min = 1)))] u64),
}

impl From<Change> for MemberChange {
    fn from(change: Change) -> MemberChange {
        match change {
            Change::Add {
                node,
                address,
                voter,
            } => match (NodeId(node), voter) {
                (id, true) => MemberChange::AddVoter { id, address },
                (id, false) => MemberChange::Add { id, address },
            },
            Change::Promote(node) => MemberChange::Promote(NodeId(node)),
            Change::Demote(node) => MemberChange::Demote(NodeId(node)),
            Change::Remove(node) => MemberChange::Remove(NodeId(node)),
        }
    }
}

impl Port {
    /// Parses and validates the membership changes in a request body.
    fn changes(&self, body: &JsonBody<Vec<Change>>) -> Result<Vec<MemberChange>, String> {
        let changes = body.parse()?;
        if !self.clustered {
            let text = "this node stands alone: its configuration has no [cluster]. Add one with this node, \
                        and restart it";
            return Err(text.to_owned());
        }
        let changes: Vec<MemberChange> = changes.into_iter().map(MemberChange::from).collect();
        for change in &changes {
            if let Some(address) = change.new_address()
                && !config::is_address(address)
            {
                return Err(format!(
                    "`{address}` is not HOST:PORT, such as 10.0.0.4:7307"
                ));
            }
        }
        let said: Vec<String> = changes.iter().map(MemberChange::to_string).collect();
        info!("an operator changes the members: {}", said.join(", "));
        Ok(changes)
    }
}

pub(super) async fn members(State(port): State<Port>) -> Result<Json<Vec<MemberStatus>>, Response> {
    Ok(Json(port.status().await?.members))
}

pub(super) async fn post_members(
    State(port): State<Port>,
    body: JsonBody<Vec<Change>>,
) -> Result<Json<Done>, Response> {
    let changes = port.changes(&body).map_err(bad_request)?;
    port.done(|requests| async move { requests.change_members(changes).await })
        .await
}

pub(super) async fn rejoin(State(port): State<Port>) -> Result<Json<Done>, Response> {
    info!("an operator lets this node come back with a new disk");
    port.done(|requests| async move { requests.rejoin().await })
        .await
}

pub(super) async fn transfer_leadership(State(port): State<Port>) -> Result<Json<Done>, Response> {
    info!("an operator has this node hand over");
    port.done(|requests| async move { requests.transfer_leadership().await })
        .await
}

pub(super) async fn begin_change(
    State(port): State<Port>,
    body: JsonBody<Vec<Change>>,
) -> Result<Started, Response> {
    let changes = port.changes(&body).map_err(bad_request)?;
    let this = port.clone();
    port.begin("change the members".to_owned(), async move {
        let requests = this.node().await?;
        requests
            .change_members(changes)
            .await
            .map(|()| String::new())
    })
}

pub(super) async fn begin_transfer(State(port): State<Port>) -> Result<Started, Response> {
    let this = port.clone();
    info!("an operator has another node lead");
    port.begin("hand over".to_owned(), async move {
        let requests = this.node().await?;
        requests.transfer_leadership().await.map(|()| String::new())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_of_members_are_read() {
        let body = r#"[{"add":{"node":4,"address":"h:1"}},{"promote":5},{"remove":1}]"#;
        let changes: Vec<Change> = serde_json::from_str(body).expect("accepted");
        let changes: Vec<MemberChange> = changes.into_iter().map(MemberChange::from).collect();
        let added = MemberChange::Add {
            id: NodeId(4),
            address: "h:1".to_owned(),
        };
        let rest = [
            MemberChange::Promote(NodeId(5)),
            MemberChange::Remove(NodeId(1)),
        ];
        assert_eq!(changes, [&[added][..], &rest].concat());
        assert!(serde_json::from_str::<Vec<Change>>(r#"[{"eject":1}]"#).is_err());
    }
}
