//! Checks that an alert has the same text everywhere an operator looks: the status API, the CLI,
//! the metrics that alerting rules use, and the web UI.

use std::time::Duration;

use serde_json::Value;

use crate::kingbus::Node;
use crate::scratch::Scratch;
use crate::{browser, http, wait};

/// Maximum time for an alert to be raised or cleared.
pub const ALERT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the severity and text of the named alert.
fn alert(node: &Node, name: &str) -> Option<(String, String)> {
    let status = node.status()?;
    let all = status["findings"].as_array()?;
    let one = all.iter().find(|one| one["name"] == name)?;
    let text = |field: &str| one[field].as_str().map(str::to_owned);
    Some((text("urgency")?, text("text")?))
}

/// Returns the node's response to `GET /metrics`.
pub fn metrics(node: &Node) -> String {
    let response = http::request(node.admin(), "GET", "/metrics", "");
    response.map_or_else(|_| String::new(), |response| response.body)
}

/// Returns the alerts of the web UI's overview, without the events that also mention them.
fn page(scratch: &Scratch, node: &Node) -> String {
    let dom = browser::page(&scratch.directory("browser"), node.admin(), "");
    let alerts = dom
        .split("<section id=\"alerts\"")
        .nth(1)
        .unwrap_or_default();
    let alerts = alerts.split("</section>").next().unwrap_or_default();
    let text = alerts.replace("<code>", "`").replace("</code>", "`");
    let text = text.replace("&lt;", "<").replace("&gt;", ">");
    text.replace("&amp;", "&")
}

/// Waits until the node shows the alert in the CLI, the metrics and the web UI. Returns its text.
pub fn wait_raised(scratch: &Scratch, node: &Node, name: &str) -> String {
    let said = |what: &str, has: &dyn Fn(&str, &str) -> bool| {
        // The text may change between polls.
        let what = format!("{what} of node {} tells of {name}", node.id);
        wait::until(&what, ALERT_TIMEOUT, || {
            let (severity, text) = alert(node, name)?;
            has(&severity, &text).then_some(text)
        })
    };
    said("the command", &|severity, text| {
        let (all, done) = node.command(&["status"], None);
        let text = text.trim_end_matches('.');
        done && all.contains(text) && all.contains(&severity.to_uppercase())
    });
    said("the metrics", &|severity, text| {
        let labels = format!("{{name=\"{name}\",urgency=\"{severity}\"");
        // The label keeps its old numbers for a while.
        let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        let text = words(&Value::from(text).to_string());
        metrics(node)
            .lines()
            .any(|line| line.contains(&labels) && words(line).contains(&format!("text={text}")))
    });
    said("the page", &|_, text| page(scratch, node).contains(text))
}

/// Waits until the alert has cleared from the CLI, the metrics and the web UI. `text` is its former
/// text.
pub fn wait_cleared(scratch: &Scratch, node: &Node, name: &str, text: &str) {
    let said = |what: &str, is: &dyn Fn() -> String, part: &str| {
        let what = format!("{what} of node {} tells no more of {name}", node.id);
        wait::until(&what, ALERT_TIMEOUT, || {
            (!is().contains(part)).then_some(())
        });
    };
    let status = || node.command(&["status"], None).0;
    said("the command", &status, text.trim_end_matches('.'));
    let label = format!("name=\"{name}\"");
    said("the metrics", &|| metrics(node), &label);
    said("the page", &|| page(scratch, node), text);
}
