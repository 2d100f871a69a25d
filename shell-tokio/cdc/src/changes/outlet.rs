//! Connects a change stream with its reader, which takes either lines or a sink's events.

use bytes::Bytes;
use kingbus_api::refusal::Refusal;
use kingbus_api::stream_position::Job;
use kingbus_cdc::event::Event;
use tokio::sync::mpsc;

#[derive(Clone)]
pub(super) enum Outlet {
    Lines(mpsc::Sender<Option<Bytes>>),
    Events(mpsc::Sender<Vec<Event>>),
}

/// A sink's end of its stream. Dropping it ends the stream.
pub(crate) struct EventStream {
    pub(super) events: mpsc::Receiver<Vec<Event>>,
    pub(super) controls: mpsc::Sender<Control>,
}

/// What a sink asks of its stream. At most one of each is queued.
pub(super) enum Control {
    Reread(Vec<Job>),
    ResumeSnapshot,
}

pub(super) const CONTROLS_MAX: usize = 2;

impl Outlet {
    pub(super) async fn closed(&self) {
        match self {
            Outlet::Lines(to) => to.closed().await,
            Outlet::Events(to) => to.closed().await,
        }
    }
}

impl EventStream {
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Vec<Event> {
        let ended = || {
            vec![Event::Failed(Refusal::unavailable(
                "its change stream has ended",
            ))]
        };
        self.events.recv().await.unwrap_or_else(ended)
    }

    /// The jobs are dropped if the stream has not taken the previous ones.
    pub(crate) fn reread(&self, jobs: Vec<Job>) {
        if self.controls.capacity() == CONTROLS_MAX {
            let _ = self.controls.try_send(Control::Reread(jobs));
        }
    }

    pub(crate) fn resume_snapshot(&self) {
        // It fails only if the stream has ended.
        let _ = self.controls.try_send(Control::ResumeSnapshot);
    }
}
