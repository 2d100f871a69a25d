//! Plans the named streams, and creates, moves and deletes them through the admin API.

use std::collections::BTreeSet;

use kingbus_api::streams::{StreamOverview, StreamState};
use kingbus_sim::rng::Rng;
use serde_json::json;
use tokio::time::sleep;

use super::operator::{PAUSE, ask, poll_status, source_settings};
use super::plan::NODES;
use super::world::World;

/// The life of a named stream.
#[derive(Clone, Debug)]
pub struct StreamPlan {
    /// The number of its source.
    pub source: u64,
    /// Its successive sets of nodes, each with its earliest time. An empty set deletes it.
    pub placements: Vec<(u64, BTreeSet<usize>)>,
    /// The URL scheme of its sink. With `http` each request fails, and with `https` each start.
    pub sink_scheme: Option<&'static str>,
}

impl StreamPlan {
    pub(crate) fn draw_all(seed: u64, heal_ms: u64) -> Vec<StreamPlan> {
        if seed % 4 != 3 {
            return Vec::new();
        }
        let draw = |source| {
            let mut rng = Rng::new(seed, "shell streams", source);
            let mut placements = Vec::new();
            let mut at_ms = rng.below(heal_ms / 4);
            for _ in 0..rng.range(1, 3) {
                let single = BTreeSet::from([rng.range(1, NODES as u64) as usize]);
                placements.push((at_ms, rng.pick(&[single, (1..=NODES).collect()]).clone()));
                at_ms += rng.range(1_000, heal_ms / 2);
            }
            if rng.chance(400_000) {
                placements.push((at_ms, BTreeSet::new()));
            }
            let sink_scheme = *rng.pick(&[None, Some("http"), Some("https")]);
            StreamPlan {
                source,
                placements,
                sink_scheme,
            }
        };
        (2..=3).map(draw).collect()
    }
}

/// Where a stream should be, and where it is.
#[derive(Debug)]
pub(crate) struct Placement {
    pub(crate) nodes: BTreeSet<usize>,
    /// The nodes that have a directory for it.
    pub(crate) stored: BTreeSet<usize>,
    /// The fewest copies that were ever requested. A quorum of that many must acknowledge.
    pub(crate) copies_min: usize,
    is_final: bool,
}

impl Placement {
    pub(crate) fn everywhere() -> Placement {
        Placement {
            nodes: (1..=NODES).collect(),
            stored: (1..=NODES).collect(),
            copies_min: NODES,
            is_final: true,
        }
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.is_final && self.stored == self.nodes
    }

    fn request(&mut self, nodes: BTreeSet<usize>) {
        if !nodes.is_empty() {
            self.copies_min = self.copies_min.min(nodes.len());
        }
        self.nodes = nodes;
    }
}

/// Executes a plan. A move may begin before the previous one has finished.
pub(crate) async fn operate(stream: World, mut plan: StreamPlan) {
    let path = format!("/v1/streams/{}", stream.state().name);
    stream.state().placement.request(BTreeSet::new());
    stream.state().placement.is_final = false;
    plan.placements.reverse();
    for node in (1..=NODES).cycle() {
        sleep(PAUSE / 2).await;
        poll_status(&stream, node, &format!("GET {path}/unversioned/status")).await;
        if let Some(scheme) = plan.sink_scheme {
            // The model source has no definitions, for which the sink would wait instead of sending.
            let _ = ask(node, &format!("DELETE {path}/schema"), "").await;
            // They last until the node has validated the settings.
            kingbus_platform::os::HAS_CA_CERTIFICATES.set(true);
            let settings = json!({ "url": format!("{scheme}://webhook.invalid") });
            let sink = json!({ "name": "hook", "after": "earliest", "settings": settings });
            if let Ok((200 | 409, _)) =
                ask(node, &format!("POST {path}/sinks"), &sink.to_string()).await
            {
                stream.note("operator: has added a sink".to_owned());
                plan.sink_scheme = None;
            }
        }
        let Some(progress) = reconcile(&stream, node, &path).await else {
            continue;
        };
        let state = &mut *stream.state();
        state.placement.is_final = plan.placements.is_empty() && progress == StreamState::Ready;
        if let Some((_, nodes)) = plan.placements.pop_if(|(at_ms, _)| *at_ms <= state.now_ms) {
            state.placement.request(nodes);
        }
    }
}

/// Requests the wanted placement, or returns the stream's state if the node already lists it so.
async fn reconcile(stream: &World, node: usize, path: &str) -> Option<StreamState> {
    let name = stream.state().name.clone();
    let nodes = stream.state().placement.nodes.clone();
    let (request, body) = match ask(node, &format!("GET {path}"), "").await.ok()? {
        (404, _) if nodes.is_empty() => return Some(StreamState::Ready),
        (404, _) => {
            let body = json!({ "name": name, "nodes": nodes, "source": source_settings(stream) });
            ("POST /v1/streams".to_owned(), body)
        }
        (200, _) if nodes.is_empty() => (format!("DELETE {path}"), json!({})),
        (200, body) => {
            let listed: StreamOverview = serde_json::from_slice(&body).ok()?;
            if nodes == listed.nodes.iter().map(|node| *node as usize).collect() {
                return Some(listed.state);
            }
            (format!("POST {path}/move"), json!({ "nodes": nodes }))
        }
        _ => return None,
    };
    let (code, answer) = ask(node, &request, &body.to_string()).await.ok()?;
    let answer = String::from_utf8_lossy(&answer);
    stream.note(format!(
        "operator: {nodes:?}: {request}: {code} {}",
        answer.trim()
    ));
    None
}
