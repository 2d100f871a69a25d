//! Formats the differences between a settings file and the cluster.

use crate::terminal::warning::Warning;
use kingbus_base::text::printable;
use kingbus_settings::{Action, Change, KeyChange, Plan};
use serde_json::{Value, json};

/// The plan for one stream of the file.
pub(super) struct StreamPlan {
    pub(super) name: String,
    pub(super) plan: Plan,
}

pub(super) fn changes(plans: &[StreamPlan]) -> impl Iterator<Item = (&str, &Change)> {
    plans.iter().flat_map(|stream| {
        stream
            .plan
            .changes
            .iter()
            .map(|change| (&*stream.name, change))
    })
}

/// `unlisted` are the cluster's streams that the file does not have.
pub(super) fn text(plans: &[StreamPlan], unlisted: &[String]) -> String {
    let mut text = String::new();
    for (stream, change) in changes(plans) {
        let sign = match change.action {
            Action::Add => '+',
            Action::Change => '~',
            Action::Remove => '-',
        };
        text += &format!("{sign} {}\n", change.section.path(stream));
        for key in &change.keys {
            text += &format!("    {}\n", printable(&key_line(key)));
        }
        for warning in &change.warnings {
            text += &format!("    {}\n", Warning::Advice(printable(warning).into_owned()));
        }
    }
    let kept = kept(plans, unlisted);
    if !kept.is_empty() {
        text += "Not in the file, and kept:\n";
        text.extend(
            kept.iter()
                .map(|(path, reason)| format!("  {path} ({reason})\n")),
        );
    }
    text
}

pub(super) fn json(plans: &[StreamPlan], unlisted: &[String]) -> Value {
    let changes = changes(plans).map(|(stream, change)| {
        json!({
            "stream": stream,
            "section": change.section.path(stream),
            "action": change.action,
            "keys": change.keys,
            "warnings": change.warnings,
        })
    });
    let kept = kept(plans, unlisted).into_iter().map(|(path, _)| path);
    json!({ "changes": Vec::from_iter(changes), "kept": Vec::from_iter(kept) })
}

fn key_line(KeyChange { key, old, new }: &KeyChange) -> String {
    match (old, new) {
        (Some(old), Some(new)) if old == new => format!("{key}: {old} changes"),
        (Some(old), Some(new)) => format!("{key}: {old} -> {new}"),
        (None, Some(new)) => format!("{key} = {new}"),
        (Some(old), None) => format!("{key}: {old} is removed"),
        (None, None) => key.clone(),
    }
}

/// Lists what stays although the file omits it, each with the reason.
fn kept(plans: &[StreamPlan], unlisted: &[String]) -> Vec<(String, &'static str)> {
    let mut all = Vec::new();
    for StreamPlan { name, plan } in plans {
        for kept in &plan.kept {
            let path = kept.section.path(name);
            if kept.is_source {
                all.push((path, "the current source is never removed"));
            } else if kept.keys.is_empty() {
                all.push((path, "--prune removes it"));
            } else {
                let keys = kept.keys.iter();
                all.extend(keys.map(|key| (format!("{path}.{key}"), "--prune resets it")));
            }
        }
    }
    let streams = unlisted.iter().map(|name| format!("streams.{name}"));
    all.extend(streams.map(|path| (path, "a stream is never deleted")));
    all
}
