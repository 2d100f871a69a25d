//! Finds the reasons not to start a switchover from a source that works. None of them delays a failover,
//! because having no source is worse.

use kingbus_api::failover::CheckCode;
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::{Observation, Subject};
use kingbus_protocol::encryption::SslMode;

use crate::checks::Checks;
use crate::topology::Topology;

/// A write of this age would hold up the fence, or be rolled back by it.
const LONG_WRITE_S: u64 = 2;

/// Checks what would get worse if this candidate became the source.
pub(crate) fn candidate(topology: Topology<'_>, server: &Server) -> Checks {
    let (view, mut checks) = (topology.view, Checks::default());
    let modes = view
        .definition(server)
        .zip(view.applied.catalog.source.as_ref());
    if let Some((own, source)) =
        modes.map(|(own, source)| (own.encryption.mode, source.encryption.mode))
        && own < source
        && source >= SslMode::Required
    {
        let ca = if source > SslMode::Required {
            " --ssl-ca FILE"
        } else {
            ""
        };
        let text = format!(
            "Has ssl_mode {own}, and the source {source}. Run `kingbus candidates add {server} --ssl-mode \
             {source}{ca}`."
        );
        checks.block(CheckCode::Tls, text);
    }
    let Some(seen) = topology.current(server) else {
        return checks;
    };
    let mut replicas = topology.replicas.iter();
    let twin = replicas.find(|one| {
        Some(one.server_id) == seen.server_id() && one.uuid.is_some_and(|uuid| uuid != seen.uuid)
    });
    if let Some(twin) = twin {
        let text = format!(
            "Has server_id {}, like the replica {}, which would discard its transactions. Change one of \
             the two.",
            twin.server_id, twin.client
        );
        checks.block(CheckCode::ServerId, text);
    }
    checks
}

/// Explains why the source's writes cannot be stopped cleanly at this moment.
pub(crate) fn busy(source: &Observation) -> Option<String> {
    if let Some(session) = source.long_write(LONG_WRITE_S) {
        let id = session.id;
        return Some(format!(
            "{session}. Try again when it has ended, or run KILL {id}."
        ));
    }
    if let Some(open) = source
        .open_writes
        .filter(|open| open.prepared_s >= LONG_WRITE_S)
    {
        return Some(format!(
            "an XA transaction that began {} s ago is prepared, and could commit after the fence. Find it \
             with XA RECOVER, and let its transaction manager finish it.",
            open.prepared_s
        ));
    }
    let error = source.unchecked.get(&Subject::Transactions)?;
    Some(format!("its transactions cannot be listed: {error}."))
}
