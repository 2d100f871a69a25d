//! Orders reads on the two servers by their GTIDs.

use kingbus_binlog::gtid::GtidSet;
use kingbus_cdc::snapshot::Rows;
use kingbus_cdc::snapshot::reader::{Query, parse_owned};
use kingbus_mysql::{GtidWait, Observation, Session, SessionError, on};
use kingbus_source::Reply;
use serde::Deserialize;

use crate::Comparison;
use crate::error::Error;
use crate::world::{Side, World};

const LAG_REPORT_MS: u64 = 2_000;
const PAUSE_MS_MAX: u64 = 200;

pub(crate) struct Servers<'a> {
    pub(crate) world: &'a mut dyn World,
    pub(crate) rows_per_s_max: Option<u64>,
    timeout_ms: u64,
    /// The replica's version and identity.
    replica: Observation,
    /// When the rows read so far are within the rate limit.
    due_us: u64,
    /// What both servers are known to show.
    shown: GtidSet,
    /// A later state of the source, which replaces `shown` once the replica has reached it.
    awaited: GtidSet,
}

/// Three reads of the same thing. The replica's state is one that the source had between its two.
pub(crate) struct Reads<T> {
    pub(crate) before: T,
    pub(crate) replica: T,
    pub(crate) after: T,
    pub(crate) bracket: Bracket,
}

/// Each read reflects at least `low`, and at most `high`.
pub(crate) struct Bracket {
    low: GtidSet,
    high: GtidSet,
}

/// Paces the retries of something, and ends them when there is no progress.
pub(crate) struct Retry {
    since_ms: u64,
    pause_ms: u64,
}

impl<'a> Servers<'a> {
    pub(crate) fn open(
        world: &'a mut dyn World,
        comparison: &Comparison,
    ) -> Result<Servers<'a>, Error> {
        let mut servers = Servers {
            world,
            rows_per_s_max: comparison.rows_per_s_max,
            timeout_ms: comparison.timeout_ms,
            replica: Observation::default(),
            due_us: 0,
            shown: GtidSet::default(),
            awaited: GtidSet::default(),
        };
        let source = servers.ask(Side::Source, |session| session.identify())?;
        servers.replica = servers.ask(Side::Replica, |session| session.identify())?;
        if source.is_mariadb() != servers.replica.is_mariadb() {
            return Err(Error::OtherFlavor);
        }
        if source.uuid == servers.replica.uuid {
            return Err(Error::IsSource);
        }
        Ok(servers)
    }

    pub(crate) fn rows(&mut self, side: Side, statement: &str) -> Result<Rows, Error> {
        self.ask(side, |session| session.rows(statement))
    }

    fn ask<T>(
        &mut self,
        side: Side,
        query: impl FnOnce(&mut Session<'_>) -> Result<T, SessionError>,
    ) -> Result<T, Error> {
        let server = self.world.server(side);
        query(&mut on(self.world, &server)).map_err(|error| Error::of(side, error))
    }

    /// Passes on each row of the `SELECT` that has been sent.
    pub(crate) fn fetch_all(
        &mut self,
        side: Side,
        row: &mut dyn FnMut(&[u8]),
    ) -> Result<(), Error> {
        while !self.fetch(side, row)? {}
        Ok(())
    }

    /// Passes on the next rows, and returns whether they were the last.
    pub(crate) fn fetch(&mut self, side: Side, row: &mut dyn FnMut(&[u8])) -> Result<bool, Error> {
        match self.world.fetch(side, row)? {
            Some(Reply::Error { code, message }) => Err(Error::Server {
                side,
                code,
                message,
            }),
            end => Ok(end.is_some()),
        }
    }

    /// Sleeps as the rate limit requires after these rows. Idle time does not earn a burst.
    pub(crate) fn throttle(&mut self, rows: u64) {
        if let Some(rate) = self.rows_per_s_max {
            let now_ms = self.world.now_ms();
            let earliest_us = now_ms.saturating_sub(PAUSE_MS_MAX) * 1_000;
            self.due_us = self.due_us.max(earliest_us) + rows * 1_000_000 / rate;
            self.world
                .sleep((self.due_us / 1_000).saturating_sub(now_ms));
        }
    }

    pub(crate) fn read_both<T>(
        &mut self,
        mut read: impl FnMut(&mut Self, Side) -> Result<T, Error>,
    ) -> Result<Reads<T>, Error> {
        let low = self.await_source()?;
        let before = read(self, Side::Source)?;
        self.await_replica()?;
        let replica = read(self, Side::Replica)?;
        // With semi-sync, a replica can apply a transaction before the source shows it.
        self.await_source()?;
        let after = read(self, Side::Source)?;
        let high = self.logged()?;
        Ok(Reads {
            before,
            replica,
            after,
            bracket: Bracket { low, high },
        })
    }

    /// Reads both servers in any order. It does not wait for the replica, so the bracket can start early.
    pub(crate) fn bracketed<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<(T, Bracket), Error> {
        let now = self.await_source()?;
        let applied = self.applied()?;
        if self.wait_for(&now).update(&applied, 0) {
            self.awaited = now.clone();
        }
        if self.wait_for(&self.awaited).update(&applied, 0) {
            self.shown = std::mem::replace(&mut self.awaited, now);
        }
        let low = self.shown.clone();
        let result = read(self)?;
        let high = self.logged()?;
        Ok((result, Bracket { low, high }))
    }

    /// Whether a line within a bracket has this `op`, or cannot be read.
    pub(crate) fn has_op(
        &mut self,
        bracket: &Bracket,
        tables: &str,
        op: &str,
    ) -> Result<bool, Error> {
        #[derive(Deserialize)]
        struct Line {
            op: String,
        }
        let mut is_found = false;
        self.changes(bracket, tables, &mut |line| {
            is_found |= !serde_json::from_slice(line).is_ok_and(|line: Line| line.op != op);
        })?;
        Ok(is_found)
    }

    /// Passes on at least the changes within a bracket. Fails if the source has been replaced meanwhile.
    pub(crate) fn changes(
        &mut self,
        Bracket { low, high }: &Bracket,
        tables: &str,
        line: &mut dyn FnMut(&[u8]),
    ) -> Result<(), Error> {
        let mut retry = self.retry();
        while !self.world.stored()?.contains_set(high) {
            if !retry.pause(self) {
                return Err(Error::ClusterStalled(self.timeout_s()));
            }
        }
        if low == high {
            return Ok(());
        }
        self.world.changes(low, tables, line)
    }

    /// Waits until both servers show all that the source has logged now.
    pub(crate) fn synchronize(&mut self) -> Result<(), Error> {
        let now = self.await_source()?;
        self.await_replica()?;
        self.awaited = now.clone();
        self.shown = now;
        Ok(())
    }

    /// Waits until the replica shows all that the source shows now.
    fn await_replica(&mut self) -> Result<(), Error> {
        let wanted = self.logged()?;
        let mut wait = self.wait_for(&wanted);
        let mut pause_ms = 1;
        let mut report_at_ms = Some(self.world.now_ms() + LAG_REPORT_MS);
        loop {
            let applied = self.applied()?;
            let now_ms = self.world.now_ms();
            if wait.update(&applied, now_ms) {
                return Ok(());
            }
            if report_at_ms.take_if(|at_ms| now_ms >= *at_ms).is_some() {
                self.world.report_lag();
            }
            if wait.is_stalled(now_ms) {
                return Err(Error::ReplicaStalled {
                    missing: wanted.intersection(wait.missing()).to_string(),
                    seconds: self.timeout_s(),
                });
            }
            self.world.sleep(pause_ms);
            pause_ms = (pause_ms * 2).min(PAUSE_MS_MAX);
        }
    }

    /// Starts a wait for what the source has logged.
    fn wait_for(&self, logged: &GtidSet) -> GtidWait {
        let wanted = GtidSet::new().through(logged);
        GtidWait::new(
            self.replica.uuid,
            wanted,
            self.timeout_ms,
            self.world.now_ms(),
        )
    }

    pub(crate) fn retry(&self) -> Retry {
        Retry {
            since_ms: self.world.now_ms(),
            pause_ms: 1,
        }
    }

    fn timeout_s(&self) -> u64 {
        self.timeout_ms / 1_000
    }

    /// Waits until the source shows all that it has logged now, and returns that.
    fn await_source(&mut self) -> Result<GtidSet, Error> {
        let logged = self.logged()?;
        let end = self
            .replica
            .is_mariadb()
            .then(|| self.coordinate("SHOW MASTER STATUS", 0, 1))
            .transpose()?;
        let mut retry = self.retry();
        loop {
            let is_visible = match end {
                Some(end) => self.coordinate("SHOW STATUS LIKE 'binlog_snapshot_%'", 1, 3)? >= end,
                None => self.source_gtids("gtid_executed")?.contains_set(&logged),
            };
            if is_visible {
                return Ok(logged);
            } else if !retry.pause(self) {
                return Err(Error::SourceStalled(self.timeout_s()));
            }
        }
    }

    /// Returns at least the transactions that the source shows. For MariaDB, it is a position.
    fn logged(&mut self) -> Result<GtidSet, Error> {
        if self.replica.is_mariadb() {
            return self.source_gtids("gtid_binlog_pos");
        }
        let owned = self
            .rows(Side::Source, &Query::Owned.sql())?
            .concat()
            .concat();
        let mut logged = parse_owned(&owned).map_err(|refusal| Error::Io(refusal.to_string()))?;
        logged.union(&self.source_gtids("gtid_executed")?);
        Ok(logged)
    }

    fn applied(&mut self) -> Result<GtidSet, Error> {
        let server = self.world.server(Side::Replica);
        let applied = on(self.world, &server).applied(&self.replica);
        applied.map_err(|error| Error::of(Side::Replica, error))
    }

    fn source_gtids(&mut self, variable: &str) -> Result<GtidSet, Error> {
        self.ask(Side::Source, |session| session.gtids(variable))
    }

    /// Returns the number of a binlog file and an offset in it, from two values of a result.
    fn coordinate(&mut self, query: &str, file: usize, offset: usize) -> Result<[u64; 2], Error> {
        let values = self.rows(Side::Source, query)?.concat();
        let number = |at: usize| values.get(at)?.rsplit('.').next()?.parse().ok();
        let coordinate = number(file).zip(number(offset)).map(Into::into);
        coordinate
            .ok_or_else(|| Error::Io(format!("the source has no binlog position in `{query}`")))
    }
}

impl Retry {
    /// Sleeps before the next try. Returns `false` instead if the time is up.
    pub(crate) fn pause(&mut self, servers: &mut Servers<'_>) -> bool {
        if servers.world.now_ms() - self.since_ms >= servers.timeout_ms {
            return false;
        }
        servers.world.sleep(self.pause_ms);
        self.pause_ms = (self.pause_ms * 2).min(PAUSE_MS_MAX);
        true
    }

    pub(crate) fn renew(&mut self, servers: &Servers<'_>) {
        self.since_ms = servers.world.now_ms();
    }
}
