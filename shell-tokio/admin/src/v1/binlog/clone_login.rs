//! Issues the login with which a server clones a backup.

use axum::Json;
use axum::extract::Path;
use kingbus_admin_api::backups::CloneLogin;
use kingbus_api::refusal::Refusal;
use kingbus_api::streams::login_name;
use kingbus_archive_storage::ArchiveError;
use kingbus_clone::Ticket;
use kingbus_platform::os;
use tracing::info;

use crate::Port;
use crate::server::errors::Failure;

pub(crate) async fn clone_login(
    port: Port,
    Path(name): Path<String>,
) -> Result<Json<CloneLogin>, Failure> {
    let status = port.node().await?.current_status().await?;
    let is_wanted = (name != "latest").then_some(|other: &str| other == name);
    let found = port.dumps.archive().find_clone(&status, is_wanted).await;
    let (_, backup) = found.map_err(|error| match error {
        ArchiveError::Node(refusal) => refusal,
        other => Refusal::unavailable(other.to_string()),
    })?;
    let recorded = backup.recorded_clone.clone().expect("it is a clone");
    let ticket = Ticket::new(&backup.name, os::unix_time());
    info!("issued a login for a clone of {}", backup.name);
    Ok(Json(CloneLogin {
        backup: backup.name.clone(),
        server_version: backup.server_version.clone().unwrap_or_default(),
        gtids: backup.gtids.to_string(),
        plugins: recorded.plugins,
        settings: recorded.settings,
        user: login_name(&ticket.user(), port.config.borrow().stream_name()),
        password: ticket.password(&port.keys.ticket_key()),
    }))
}
