//! Combines the observations of all connections with one peer.

use std::collections::BTreeMap;

use kingbus_base::types::NodeId;

use super::{IDLE_MS_MAX, LinkState, TcpWatch};

/// An incoming connection that delivers nothing for this long has missed a keepalive.
pub const SILENT_MS: u64 = 600;

/// Data counts as arriving for this long after a read.
const RECENT_MS: u64 = 200;

/// A frame that takes this long is slow. For a full append, that is below 17 Mbit/s.
const SLOW_FRAME_MS: u64 = 500;

/// A kind of frame that carries appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    Short,
    /// Long frames, and those that follow them on a bulk connection.
    Bulk,
}

/// What is known about the link to one peer. Times are milliseconds on any monotonic clock.
#[derive(Debug, Default)]
pub struct Meter {
    /// The open connections in both directions, by a number that the shell chooses.
    connections: BTreeMap<u64, Connection>,
}

#[derive(Debug, Default)]
struct Connection {
    tcp: TcpWatch,
    is_silent: bool,
    /// When a part of a data frame last arrived.
    read: Option<(Channel, u64)>,
    /// When the first part of an incomplete frame arrived, and how many bytes were left then.
    frame: Option<(u64, usize)>,
    slow_bytes_s: Option<u64>,
}

impl Meter {
    /// Returns the congestion state of an outgoing connection.
    pub fn tcp(&mut self, connection: u64) -> &mut TcpWatch {
        &mut self.connections.entry(connection).or_default().tcp
    }

    /// Records that a part of a data frame has arrived, of which `bytes_left` are still to come.
    pub fn received(&mut self, connection: u64, now_ms: u64, channel: Channel, bytes_left: usize) {
        let connection = self.connections.entry(connection).or_default();
        connection.read = Some((channel, now_ms));
        let (since_ms, bytes) = *connection.frame.get_or_insert((now_ms, bytes_left));
        let ms = now_ms - since_ms;
        let bytes = bytes.saturating_sub(bytes_left) as u64;
        connection.slow_bytes_s = (ms >= SLOW_FRAME_MS).then(|| bytes * 1_000 / ms);
        if bytes_left == 0 {
            connection.frame = None;
        }
    }

    /// Records whether an incoming connection has delivered nothing for [`SILENT_MS`].
    pub fn set_silent(&mut self, connection: u64, is_silent: bool) {
        self.connections.entry(connection).or_default().is_silent = is_silent;
    }

    /// Forgets a closed connection. Returns whether it was the last one.
    pub fn close(&mut self, connection: u64) -> bool {
        self.connections.remove(&connection);
        self.connections.is_empty()
    }

    /// Returns how long an incoming connection may deliver nothing.
    pub fn idle_ms_max(&self) -> u64 {
        let graces = self
            .connections
            .values()
            .map(|connection| connection.tcp.grace_ms);
        IDLE_MS_MAX + 2 * graces.max().unwrap_or(0)
    }

    /// Returns the state, unless there is nothing to report.
    pub fn state(&self, peer: NodeId, now_ms: u64) -> Option<LinkState> {
        let is_any_silent = self
            .connections
            .values()
            .any(|connection| connection.is_silent);
        let counts = |channel| match channel {
            // Short appends must not hide that the bulk connection is stuck.
            Channel::Short => !is_any_silent,
            Channel::Bulk => true,
        };
        let mut state = LinkState {
            peer,
            ..LinkState::default()
        };
        for connection in self.connections.values() {
            state.queueing_ms = state.queueing_ms.max(connection.tcp.queueing_ms);
            state.grace_ms = state.grace_ms.max(connection.tcp.grace_ms);
            if let Some((channel, at_ms)) = connection.read
                && now_ms <= at_ms + RECENT_MS
                && counts(channel)
            {
                state.is_receiving = true;
                state.slow_bytes_s = state.slow_bytes_s.max(connection.slow_bytes_s);
            }
        }
        (state.is_receiving || state.grace_ms > 0).then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(1);

    #[test]
    fn slow_frame_is_reported_while_it_moves() {
        let mut meter = Meter::default();
        meter.received(1, 0, Channel::Bulk, 900_000);
        meter.received(1, 2_000, Channel::Bulk, 650_000);
        let state = meter.state(PEER, 2_000).expect("it is moving");
        assert_eq!(state.slow_bytes_s, Some(125_000));
        assert_eq!(meter.state(PEER, 2_001 + RECENT_MS), None);
    }

    #[test]
    fn short_appends_do_not_hide_a_stuck_connection() {
        let mut meter = Meter::default();
        meter.received(1, 0, Channel::Short, 0);
        meter.set_silent(2, true);
        assert_eq!(meter.state(PEER, 0), None);
        meter.close(2);
        assert!(meter.state(PEER, 0).is_some());
    }
}
