//! Lets replicas resume by file and position or request non-blocking dumps, and checks how their dumps end.

use kingbus_api::dump::DumpRequest;
use kingbus_api::dump_errors::DumpError;
use kingbus_base::types::TICK_MS;
use kingbus_binlog::gtid::GtidSet;
use kingbus_node::config::POSITION_WAIT_MS;

use super::Replicas;
use crate::engine::Env;
use crate::models::replica::Conn;
use crate::oracles::{OneHistory, Verdict, Violation, check_dump_is_complete, place_is_refused};

/// The shares of dumps that are requested by position, where that is possible, and as non-blocking.
const BY_POSITION_PPM: u64 = 700_000;
const NON_BLOCKING_PPM: u64 = 150_000;

/// The first cluster version that stores where GTIDs were skipped.
const GAPS_VERSION: u8 = 7;

impl Replicas {
    /// Builds the request for a replica's new connection, and records what the replica may expect.
    pub(super) fn dump_request(&mut self, env: &mut Env<'_>, replica: usize) -> DumpRequest {
        let settings = env.settings;
        let oracles = &*env.oracles;
        let model = &mut self.replicas[replica];
        let mut request = model.request(settings);
        if settings.varied_dumps > 0 && settings.wire + settings.gap_ppm == 0 {
            request.non_block = model.rng.chance(NON_BLOCKING_PPM);
            let position = model.resume_position(&oracles.history);
            request.place = position.filter(|_| model.rng.chance(BY_POSITION_PPM));
        }
        let conn = model.conn.as_mut().expect("it has connected");
        if let Some(place) = &request.place {
            env.probes.hit("replica_resumed_by_position");
            (request.executed, request.by_gtid) = (GtidSet::new(), false);
            conn.stream.resume_at(place.clone());
        }
        conn.requested_us = Some(env.now_us);
        conn.requested_tick = env.nodes[conn.node].process.ticks;
        conn.by_position = request.place.clone();
        conn.ends_at = request.non_block.then(|| oracles.state.next(conn.node));
        request
    }

    /// Checks that a replica has read everything when its dump ends without an error.
    pub(super) fn check_end_of_dump(&mut self, env: &mut Env<'_>, replica: usize) -> Verdict {
        let model = &mut self.replicas[replica];
        let history = &env.oracles.history;
        let missing = history.transactions().get(model.have.next(history));
        env.probes.hit("non_blocking_dump_ended");
        check_dump_is_complete(model.conn.as_ref().and_then(|conn| conn.ends_at), missing)
    }

    /// Checks a node's refusal of a replica's position. The replica then resumes by GTID.
    pub(super) fn check_refused_position(
        &mut self,
        env: &mut Env<'_>,
        replica: usize,
        reason: DumpError,
        text: &str,
    ) -> Verdict {
        let model = &mut self.replicas[replica];
        model.position = None;
        let conn = model.conn.as_ref().expect("it is connected");
        let oracles = &*env.oracles;
        let place = conn.by_position.as_ref();
        let Some(file) = place.and_then(|place| oracles.history.files.named(&place.file)) else {
            return place_is_refused(text);
        };
        let start = start_of(conn, &oracles.history);
        let is_before_skip = start.is_some_and(|at| !oracles.history.skipped_from(at).is_empty());
        let is_true = match reason {
            DumpError::NoSuchFile => file.first < oracles.purges.first(conn.node),
            _ => file.has_gap || is_before_skip && text.contains("could not get"),
        };
        // The replica may have got its position from a node that was further ahead.
        let waited_ms = (env.nodes[conn.node].process.ticks - conn.requested_tick) * TICK_MS;
        let has_waited = conn.ends_at.is_some() || waited_ms >= POSITION_WAIT_MS;
        let lags = oracles.state.next(conn.node) <= model.position_entry;
        env.probes.hit_if(is_true, "position_refused");
        env.probes.hit_if(
            !is_true && conn.ends_at.is_none(),
            "excused_position_on_a_lagging_node",
        );
        if is_true || lags && has_waited {
            Ok(())
        } else {
            place_is_refused(text)
        }
    }
}

/// Checks that a dump by position has not taken a replica past skipped GTIDs that it is missing. An older
/// cluster version does not store where they were.
pub(super) fn check_no_skip_passed(
    conn: &Conn,
    has: &GtidSet,
    transaction: usize,
    history: &OneHistory,
) -> Verdict {
    let Some(start) = start_of(conn, history) else {
        return Ok(());
    };
    let received = history.transactions()[transaction].index;
    for (entry, gtids, file) in history.skipped_from(start) {
        let is_passed = entry < received && Some(start.0) <= file;
        if is_passed && history.version_at(entry) >= GAPS_VERSION && !has.contains_set(gtids) {
            let text =
                format!("a dump by position has passed {gtids}, which the store has skipped");
            return Err(Violation::new("no_gap_no_repeat", text));
        }
    }
    Ok(())
}

/// Returns the file ordinal and the position from which a dump was requested.
fn start_of(conn: &Conn, history: &OneHistory) -> Option<(u64, u64)> {
    let place = conn.by_position.as_ref()?;
    Some((history.files.ordinal_of(&place.file)?, place.position))
}
