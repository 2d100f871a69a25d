//! Orders the calls of one attempt at a read.
//!
//! ```text
//! usually:    connect, low (until it has the floor), read, high, locate
//! in a view:  connect, low (until it has the floor), begin, high, locate, read, roll back
//! ```
//!
//! A view keeps the watermarks close together, however long the read takes.

use std::collections::VecDeque;
use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_binlog::gtid::GtidSet;

use super::queries::{Results, SCAN_SESSION, SESSION};
use super::{Answer, Call, Query, Server, Watermark, unavailable};
use crate::snapshot::error::ReadError;
use crate::snapshot::{Chunk, Found, Read, Request, Select, Target, Watermarks, failure};

/// The consumer is told of a longer wait for a lagging server.
const LAG_PATIENCE_MS: u64 = 3_000;
const POLL_INTERVAL_MS_MAX: u64 = 100;

/// For a table without a key, this many views are tried in search of one with equal watermarks.
const VIEWS_MAX: u32 = 20;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) server: Server,
    /// The server is known to have all of its rows.
    target: Arc<Target>,
    /// Those of the unfinished scan.
    scan: Option<Watermarks>,
}

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) request: Request,
    pub(super) session: Option<Session>,
    /// The first call is outstanding.
    pub(super) agenda: VecDeque<Call>,
    pub(super) watermarks: Watermarks,
    pub(super) results: Results,
    pub(super) found: Option<Found>,
    pub(super) selected_ms: u64,
    pub(super) is_lagging: bool,
    /// Whether the connection has been idle, and has not responded since.
    pub(super) may_have_expired: bool,
    lagging_since_ms: Option<u64>,
    views: u32,
}

impl Session {
    pub(super) fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }
}

impl Attempt {
    pub(super) fn new(request: Request, mut session: Option<Session>, first: Vec<Call>) -> Attempt {
        let scan = session.as_mut().and_then(|session| session.scan.take());
        assert_eq!(scan.is_some(), matches!(request.read, Read::Fetch { .. }));
        let mut agenda = VecDeque::from(first);
        agenda.push_back(Call::Settings);
        Attempt {
            request,
            may_have_expired: session.is_some(),
            session,
            agenda,
            watermarks: scan.unwrap_or_default(),
            results: Results::default(),
            found: None,
            selected_ms: 0,
            is_lagging: false,
            lagging_since_ms: None,
            views: 0,
        }
    }

    pub(super) fn next_call(&mut self, now_ms: u64) -> Option<Call> {
        let call = self.agenda.front()?;
        if let Call::Select(_) | Call::Fetch { .. } = call {
            self.selected_ms = now_ms;
        }
        Some(call.clone())
    }

    pub(super) fn answer(
        &mut self,
        answer: Result<Answer, Refusal>,
        now_ms: u64,
    ) -> Result<(), Refusal> {
        let call = self.agenda.pop_front().expect("one is outstanding");
        let is_cleanup = self.agenda.is_empty() && matches!(call, Call::Query(Query::Rollback));
        if is_cleanup && !matches!(answer, Ok(Answer::Rows { .. })) {
            self.disconnect();
            return Ok(());
        }
        match (call, answer?) {
            (Call::Wait { .. } | Call::Report(_) | Call::Disconnect, Answer::Done) => {}
            (
                Call::Settings,
                Answer::Settings {
                    is_connected,
                    row_image,
                },
            ) => self.begin(is_connected, row_image)?,
            (Call::Connect, Answer::Connected(server)) => self.connected(server)?,
            (Call::Executed(Watermark::Low), Answer::Gtids(low)) => self.take_low(low, now_ms),
            (Call::Executed(Watermark::High), Answer::Gtids(high)) => self.take_high(&high),
            (Call::Locate(low), Answer::Scn(_)) if self.is_lagging => {
                let missing = self.request.floor.minus(&low).count();
                return Err(unavailable(format!(
                    "it lags by {missing} transactions. Check its replication"
                )));
            }
            (Call::Locate(_), Answer::Scn(scn)) => self.watermarks.scn = scn,
            (Call::Query(query), Answer::Rows { columns, rows }) => {
                self.take_rows(query, &columns, rows)?
            }
            (Call::Select(_) | Call::Fetch { .. }, Answer::Chunk(chunk)) => self.take_chunk(chunk),
            (call, Answer::Error { code, message }) => self.take_error(call, code, message)?,
            (call, answer) => panic!("{answer:?} does not answer {call:?}"),
        }
        Ok(())
    }

    /// Puts these calls before those that are planned.
    pub(super) fn insert(&mut self, calls: impl IntoIterator<Item = Call>) {
        self.agenda = calls.into_iter().chain(self.agenda.drain(..)).collect();
    }

    pub(super) fn server(&self) -> &Server {
        &self.session.as_ref().expect("it is connected").server
    }

    /// Returns the statement, if it needs a view.
    pub(super) fn select_in_view(&self) -> Option<&Select> {
        let Read::Select(select) = &self.request.read else {
            return None;
        };
        (select.is_scan || self.request.is_urgent).then_some(select)
    }

    fn begin(&mut self, is_connected: bool, row_image: Option<String>) -> Result<(), Refusal> {
        if let Read::Fetch { limit } = self.request.read {
            if !is_connected {
                return Err(unavailable("it has been replaced"));
            }
            let locate = Call::Locate(self.watermarks.high.clone());
            self.insert([locate, Call::Fetch { limit }]);
            return Ok(());
        }
        self.insert([Call::Executed(Watermark::Low)]);
        let is_verified = |session: &Session| Arc::ptr_eq(&session.target, &self.request.target);
        if is_connected && self.session.as_ref().is_some_and(is_verified) {
            return Ok(());
        }
        if let Some(image) = row_image.filter(|image| image != "FULL") {
            return Err(failure(ReadError::RowImage { image }));
        }
        self.session = None;
        self.insert([Call::Connect]);
        Ok(())
    }

    fn connected(&mut self, server: Server) -> Result<(), Refusal> {
        // Both watermarks must be from the server that was read.
        if self.session.is_some() && self.server().identity != server.identity {
            return Err(unavailable("it has been replaced"));
        }
        if !server.is_source {
            let subject = if server.flavor.is_mariadb() {
                "ALL SLAVES"
            } else {
                "REPLICA"
            };
            self.insert([Call::Query(Query::Replication(subject))]);
        }
        self.insert(SESSION.map(Query::Set).map(Call::Query));
        self.session = Some(Session {
            server,
            target: self.request.target.clone(),
            scan: None,
        });
        Ok(())
    }

    fn take_low(&mut self, low: GtidSet, now_ms: u64) {
        assert!(self.agenda.is_empty() && self.found.is_none());
        self.may_have_expired = false;
        self.watermarks = Watermarks {
            low: low.clone(),
            ..Watermarks::default()
        };
        let has_floor = low.contains_set(&self.request.floor);
        let waited_ms = now_ms - *self.lagging_since_ms.get_or_insert(now_ms);
        if !has_floor && waited_ms < LAG_PATIENCE_MS {
            let until_ms = now_ms + (waited_ms / 4).clamp(1, POLL_INTERVAL_MS_MAX);
            return self.insert([Call::Wait { until_ms }, Call::Executed(Watermark::Low)]);
        }
        let high = Call::Executed(Watermark::High);
        match &self.request.read {
            Read::Check => self.insert([Call::Locate(low), Call::Query(Query::Grants)]),
            _ if !has_floor => {
                // A server with another history would never catch up.
                self.is_lagging = true;
                self.insert([Call::Locate(low)]);
            }
            Read::Tables(_) => self.insert([Call::Query(Query::Grants), high]),
            Read::Layout(name) => {
                self.describe(name.clone());
                self.agenda.push_back(high);
            }
            Read::Select(select) if self.select_in_view().is_some() => {
                let mut queries = vec![Query::BeginView, Query::Open(select.table.clone())];
                if !select.has_key && !self.server().flavor.is_mariadb() {
                    queries.push(Query::Owned);
                }
                self.views += 1;
                self.insert(queries.into_iter().map(Call::Query).chain([high]));
            }
            Read::Select(select) => self.insert([Call::Select(select.clone()), high]),
            Read::Fetch { .. } => unreachable!("a scan keeps its watermarks"),
        }
    }

    fn take_high(&mut self, executed: &GtidSet) {
        assert!(self.watermarks.low.contains_set(&self.request.floor));
        self.watermarks.high.union(executed);
        let locate = Call::Locate(self.watermarks.high.clone());
        let Some(select) = self
            .select_in_view()
            .filter(|_| self.found.is_none())
            .cloned()
        else {
            return self.insert([locate]);
        };
        if !select.has_key && self.watermarks.high != self.watermarks.low && self.views < VIEWS_MAX
        {
            return self.insert([Call::Query(Query::Rollback), Call::Executed(Watermark::Low)]);
        }
        self.agenda.push_back(locate);
        if !select.has_key && self.server().flavor.is_mariadb() && !self.server().is_source {
            self.agenda.push_back(Call::Query(Query::UnloggedUpdates));
        }
        if select.is_scan {
            self.agenda.push_back(Call::Query(Query::Set(SCAN_SESSION)));
        }
        self.agenda.push_back(Call::Select(select));
    }

    fn take_chunk(&mut self, chunk: Chunk) {
        let is_scan = matches!(
            self.request.read,
            Read::Fetch { .. } | Read::Select(Select { is_scan: true, .. })
        );
        let has_view = is_scan || self.select_in_view().is_some();
        if is_scan && !chunk.is_last() {
            self.session.as_mut().expect("it is connected").scan = Some(self.watermarks.clone());
        } else if chunk.is_full() && has_view {
            self.disconnect();
        } else if chunk.is_full() {
            // The rest of the result is not worth receiving.
            self.insert([Call::Connect]);
        } else if has_view {
            self.insert([Call::Query(Query::Rollback)]);
        }
        self.found = Some(Found::Chunk(chunk));
    }

    fn disconnect(&mut self) {
        self.session = None;
        self.insert([Call::Disconnect]);
    }
}
