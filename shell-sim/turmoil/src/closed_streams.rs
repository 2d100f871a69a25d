//! Checks that a stream that was deleted or moved leaves no task and no open file on a node.
//!
//! The tasks of a copy run in its tracing span, which closes when the last of them ends. A task
//! outside the span shows only through the files that it keeps open.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::sync::Once;

use kingbus_platform::config::stream::{DIRECTORY, copy_directory};
use kingbus_platform::os;
use kingbus_store::disk::copies;
use tokio::runtime::{self, Handle};
use tokio::time::{Duration, Instant, sleep};
use tracing::{Subscriber, span};
use tracing_subscriber::filter::{EnvFilter, LevelFilter};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::prelude::*;

use super::world::World;

const INTERVAL: Duration = Duration::from_millis(200);

/// Time for a new copy to get its directory, and for the reads of a closed one to finish.
const GRACE: Duration = Duration::from_secs(1);

thread_local! {
/// The open spans of streams, with their hosts and their fields.
static SPANS: RefCell<Vec<(span::Id, runtime::Id, String)>> = const { RefCell::new(Vec::new()) };
}

/// Tracks the spans, and optionally prints the server logs. Only the first call has an effect.
pub fn install_subscriber(prints_log: bool) {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let subscriber = tracing_subscriber::registry().with(StreamSpans);
        if prints_log {
            let filter = EnvFilter::try_from_env("KINGBUS_LOG").unwrap_or_else(|_| "info".into());
            let log = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
            subscriber
                .with(log.with_ansi(false).with_filter(filter))
                .init();
        } else {
            subscriber.with(LevelFilter::ERROR).init();
        }
    });
}

/// Runs on a node's host, and compares what is open with the copies on its disk.
pub(crate) async fn watch(streams: Vec<World>, node: usize, data: PathBuf) {
    let mut last_clean = vec![Instant::now(); streams.len()];
    loop {
        for (stream, last_clean) in streams.iter().zip(&mut last_clean) {
            let state = &mut *stream.state();
            let copies = copies::list(&data).expect("simulated disks do not fail");
            let own = copies.iter().filter(|copy| copy.name == state.name);
            let directories: Vec<_> = own.map(|copy| copy_directory(&data, copy)).collect();
            if directories.is_empty() {
                state.placement.stored.remove(&node);
            } else {
                state.placement.stored.insert(node);
            }
            let leaks = leaks(&state.name, &data, &directories);
            if leaks.is_empty() {
                *last_clean = Instant::now();
            } else if last_clean.elapsed() > GRACE {
                let text = format!("node {node} still has {}", leaks.join(", "));
                state.fail("a_closed_stream_leaves_nothing_open", text);
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Describes the tasks and files of a stream that belong to none of its copies on this host.
fn leaks(name: &str, data: &Path, copies: &[PathBuf]) -> Vec<String> {
    let mut leaks = Vec::new();
    let mut spans = SPANS.with_borrow(Vec::clone);
    spans.retain(|(_, host, fields)| *host == Handle::current().id() && fields.contains(name));
    if copies.is_empty() && !spans.is_empty() {
        leaks.push(format!("a task of {name}"));
    }
    for path in os::open_paths() {
        if let Ok(file) = path.strip_prefix(data.join(DIRECTORY))
            && file.to_string_lossy().starts_with(name)
            && !copies.iter().any(|copy| path.starts_with(copy))
        {
            leaks.push(format!("{} open", file.display()));
        }
    }
    leaks
}

struct StreamSpans;

impl<S: Subscriber> Layer<S> for StreamSpans {
    fn on_new_span(&self, span: &span::Attributes<'_>, id: &span::Id, _: Context<'_, S>) {
        if span.metadata().name() == "stream" {
            let entry = (
                id.clone(),
                Handle::current().id(),
                span.values().to_string(),
            );
            SPANS.with_borrow_mut(|spans| spans.push(entry));
        }
    }

    fn on_close(&self, closed: span::Id, _: Context<'_, S>) {
        SPANS.with_borrow_mut(|spans| spans.retain(|(id, ..)| *id != closed));
    }
}
