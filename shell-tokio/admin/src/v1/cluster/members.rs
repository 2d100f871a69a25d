//! Serves the endpoints for membership changes and leadership transfer.

use std::time::Duration;

use axum::Json;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::cluster::{Change, ExpectedVoters, LeaderTransfer, NewLeader};
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::status::{MemberStatus, Status};
use kingbus_base::invalid::InvalidValue;
use kingbus_base::types::NodeId;
use kingbus_log::members::MemberChange;
use kingbus_node::members::check_registry;
use kingbus_platform::config;
use tokio::time::Instant;
use tracing::info;

use super::operations::Started;
use crate::server::signature::JsonBody;
use crate::{Port, bad_request, node_refusal};

/// How long a node waits to see the new leader after a transfer.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(5);

impl Port {
    /// Parses and validates the membership changes in a request body.
    fn changes(&self, body: &JsonBody<Vec<Change>>) -> Result<Vec<MemberChange>, InvalidValue> {
        let changes: Vec<MemberChange> =
            body.parse()?.into_iter().map(MemberChange::from).collect();
        self.check_changes(&changes)?;
        Ok(changes)
    }

    pub(crate) fn check_changes(&self, changes: &[MemberChange]) -> Result<(), InvalidValue> {
        if !self.clustered {
            let text = "this node is standalone. Add a [cluster] section that lists only this node, and \
                        restart it";
            return Err(InvalidValue::new(text));
        }
        for change in changes {
            if let Some(address) = change.updated_address()
                && (address.ends_with(":0")
                    || address.starts_with("0.0.0.0:")
                    || address.starts_with("[::]:"))
            {
                return Err(InvalidValue::new(format!(
                    "other nodes cannot connect to {address:?}. Give the node's host and peer port"
                )));
            }
            if let Some(address) = change.new_address().or(change.updated_address())
                && (!config::is_address(address) || address.contains(['/', ' ']))
            {
                return Err(InvalidValue::new(format!(
                    "`{address}` is not HOST:PORT, such as 10.0.0.4:7307"
                )));
            }
        }
        let said: Vec<String> = changes.iter().map(MemberChange::to_string).collect();
        info!("request to change the membership: {}", said.join(", "));
        Ok(())
    }

    /// Changes the membership, unless that would strand a stream that is being moved.
    pub(crate) async fn change_members(&self, changes: Vec<MemberChange>) -> Result<(), Refusal> {
        let node = self.node().await?;
        self.host.lock().view().check_removal(&changes)?;
        node.change_members(changes).await
    }
}

pub(crate) async fn members(port: Port) -> Result<Json<Vec<MemberStatus>>, Response> {
    Ok(Json(port.status().await?.members))
}

pub(crate) async fn post_members(
    port: Port,
    body: JsonBody<Vec<Change>>,
) -> Result<Json<Done>, Response> {
    let changes = port.changes(&body).map_err(bad_request)?;
    port.done(|_| port.change_members(changes)).await
}

pub(crate) async fn check(port: Port, body: JsonBody<Vec<Change>>) -> Result<Json<Done>, Response> {
    let changes = body.parse().map_err(bad_request)?;
    let changes: Vec<_> = changes.into_iter().map(MemberChange::from).collect();
    let status = port.status().await?;
    let members: Vec<_> = status
        .members
        .iter()
        .map(|member| NodeId(member.node))
        .collect();
    let host = port.host.lock();
    host.view().check_removal(&changes).map_err(node_refusal)?;
    check_registry(host.view().registry(), &members, &changes, |id| {
        !status.is_unreachable(id.0)
    })
    .map_err(node_refusal)?;
    Ok(Json(Done { done: true }))
}

pub(crate) async fn expect(
    port: Port,
    body: JsonBody<ExpectedVoters>,
) -> Result<Json<Done>, Response> {
    let ExpectedVoters { voters } = body.parse().map_err(bad_request)?;
    info!("request to expect {voters} voters");
    port.done(|node| async move { node.expect_voters(voters).await })
        .await
}

pub(crate) async fn finalize_upgrade(port: Port) -> Result<Json<Done>, Response> {
    info!("request to finalize the upgrade");
    port.done(|node| async move { node.finalize_upgrade(false).await })
        .await
}

pub(crate) async fn check_finalize(port: Port) -> Result<Json<Done>, Response> {
    port.done(|node| async move { node.finalize_upgrade(true).await })
        .await
}

pub(crate) async fn rejoin(port: Port) -> Result<Json<Done>, Response> {
    info!("request to rejoin the cluster with a new disk");
    port.done(|requests| async move { requests.rejoin().await })
        .await
}

pub(crate) async fn transfer_leadership(
    port: Port,
    body: JsonBody<LeaderTransfer>,
) -> Result<Json<NewLeader>, Response> {
    let to = match body.is_empty() {
        true => None,
        false => body.parse().map_err(bad_request)?.to,
    };
    let (node, old) = (
        port.node().await.map_err(node_refusal)?,
        port.status().await?.leader,
    );
    info!("request to transfer leadership");
    node.transfer_leadership(to.map(NodeId))
        .await
        .map_err(node_refusal)?;
    // The old leader's answer can arrive before the new leader's first message.
    let is_known = |status: &Status| match to {
        Some(_) => status.leader == to,
        None => status.leader.is_some() && status.leader != old,
    };
    let status = node
        .status_when(Instant::now() + NEW_LEADER_TIMEOUT, is_known)
        .await;
    let leader = to.or(status
        .filter(|status| is_known(status))
        .and_then(|status| status.leader));
    let unknown = "leadership was transferred, but this node has not seen the new leader yet";
    let leader = leader.ok_or_else(|| node_refusal(Refusal::new(ErrorCode::Timeout, unknown)))?;
    Ok(Json(NewLeader { leader }))
}

/// Serves `POST /handover`.
pub(crate) async fn handover(port: Port) -> Result<Json<Done>, Response> {
    info!("request to transfer leadership");
    port.done(|requests| async move { requests.transfer_leadership(None).await })
        .await
}

pub(crate) async fn begin_change(
    port: Port,
    body: JsonBody<Vec<Change>>,
) -> Result<Started, Response> {
    let changes = port.changes(&body).map_err(bad_request)?;
    let this = port.clone();
    port.begin("change the membership".to_owned(), async move {
        this.change_members(changes).await.map(|()| String::new())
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
