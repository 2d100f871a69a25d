//! Creates and observes streams through the admin port.

use std::sync::Arc;

use kingbus_api::streams::{Overview, StreamState};
use serde_json::{Value, json};

use crate::kingbus::Node;
use crate::scripted_source::ScriptedSource;
use crate::wait;

impl Node {
    /// Creates a stream with a new scripted source. `settings` are further fields of the request.
    pub fn add_scripted(&self, name: &str, mut settings: Value) -> Arc<ScriptedSource> {
        let source = ScriptedSource::start();
        (settings["name"], settings["source"]) = (json!(name), source.settings());
        wait::until("the stream is created", || {
            let response = self.request("POST", "/v1/streams", &settings.to_string())?;
            // An attempt that timed out may have succeeded.
            let exists = response.code == 200 || response.body.contains("already exists");
            assert!(exists || response.code == 503, "{response:?}");
            exists.then_some(())
        });
        source
    }

    /// Waits until its overview satisfies a condition, and returns it.
    pub fn wait_overview(&self, what: &str, holds: impl Fn(&Overview) -> bool) -> Overview {
        let overview = || serde_json::from_str(&self.request("GET", "/v1/streams", "")?.body).ok();
        wait::until(what, || overview().filter(&holds))
    }

    /// Waits until every stream is in place, and is served by all its nodes.
    pub fn wait_streams(&self) -> Overview {
        self.wait_overview("all streams are served", |all| {
            all.streams.iter().all(|one| {
                one.state == StreamState::Ready && one.serving == one.nodes && one.leader.is_some()
            })
        })
    }

    pub fn stream_status(&self, name: &str) -> Option<Value> {
        let response = self.request("GET", &format!("/v1/streams/{name}/status"), "")?;
        (response.code == 200).then(|| serde_json::from_str(&response.body).ok())?
    }

    pub fn wait_stream_executed(&self, name: &str, executed: &str) {
        wait::until(
            &format!("node {} has {executed} in {name}", self.id),
            || {
                self.stream_status(name)
                    .filter(|status| status["executed"] == executed)
            },
        );
    }
}
