//! Checks that an alert has the same text everywhere an operator looks: the status API, the CLI,
//! the metrics that alerting rules use, and the web UI.

use std::time::Duration;

use serde_json::Value;

use crate::kingbus::Node;
use crate::scratch::Scratch;
use crate::{browser, http, wait};

/// The time within which an alert is raised or cleared on an idle machine.
pub const ALERT_DELAY_MAX: Duration = Duration::from_secs(10);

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
    let (_, alerts) = dom
        .split_once("<section id=\"alerts\"")
        .unwrap_or_else(|| panic!("the overview has no alerts section: {dom}"));
    let alerts = alerts.split("</section>").next().unwrap_or_default();
    let text = alerts.replace("<code>", "`").replace("</code>", "`");
    let text = text.replace("&lt;", "<").replace("&gt;", ">");
    text.replace("&amp;", "&")
}

/// Removes the numbers from a text. Those of an alert change while it is raised.
fn words(text: &str) -> String {
    text.replace(|c: char| c.is_ascii_digit(), "")
}

/// Waits until the node shows the alert in the CLI, the metrics and the web UI. Returns its text.
pub fn wait_raised(scratch: &Scratch, node: &Node, name: &str) -> String {
    let shows = |place: &str, has: &dyn Fn(&str, &str) -> bool| {
        let what = format!("{name} is in the {place} of node {}", node.id);
        wait::promptly(&what, ALERT_DELAY_MAX, || {
            let (severity, text) = alert(node, name)?;
            has(&severity, &text).then_some(text)
        })
    };
    shows("CLI", &|severity, text| {
        let (all, done) = node.command(&["status"], None);
        let text = text.trim_end_matches('.');
        done && all.contains(text) && all.contains(&severity.to_uppercase())
    });
    let before = shows("metrics", &|severity, text| {
        let labels = format!("{{name=\"{name}\",urgency=\"{severity}\"");
        let text = words(&Value::from(text).to_string());
        metrics(node)
            .lines()
            .any(|line| line.contains(&labels) && words(line).contains(&format!("text={text}")))
    });
    // A browser is too expensive to poll with, and the text may change while it starts.
    let page = page(scratch, node);
    let after = shows("status", &|_, _| true);
    let is_shown = |text: &str| words(&page).contains(&words(text));
    assert!(
        is_shown(&before) || is_shown(&after),
        "`{after}` is not in the web UI: {page}"
    );
    after
}

/// Waits until the alert has cleared from the CLI, the metrics and the web UI. `text` is its former
/// text.
pub fn wait_cleared(scratch: &Scratch, node: &Node, name: &str, text: &str) {
    let (text, label) = (
        words(text.trim_end_matches('.')),
        format!("name=\"{name}\""),
    );
    wait::promptly(
        &format!("{name} clears on node {}", node.id),
        ALERT_DELAY_MAX,
        || {
            let is_raised = node.alerts()?.iter().any(|(raised, _)| raised == name)
                || metrics(node).contains(&label)
                || words(&node.command(&["status"], None).0).contains(&text);
            (!is_raised).then_some(())
        },
    );
    let page = page(scratch, node);
    assert!(
        !words(&page).contains(&text),
        "{name} is still in the web UI: {page}"
    );
}
