//! Tests which scheduled events are enabled or reported after a promotion.

use kingbus_mysql::{EVENTS_MAX, Event, EventStatus, Events};

use super::{Fixture, promote, uuid};

/// Observes the source with these events, and returns those to enable and the warning about the others.
fn observe(set: &mut Fixture, server: u8, all: &[(&str, EventStatus)]) -> (Vec<String>, String) {
    let event = |(name, status): &(&str, EventStatus)| Event {
        charset: ["latin1", "latin1_bin"].map(str::to_owned),
        name: ("jobs".to_owned(), (*name).to_owned()),
        definer: "app@%".to_owned(),
        status: *status,
    };
    set.see(1, |seen| {
        promote(seen);
        seen.uuid = uuid(server);
        seen.events = Some(Events {
            all: all.iter().map(event).collect(),
            is_scheduler_on: true,
        });
    });
    let record = set.ask(|topology| {
        let (seen, events) = topology.source_with_events().expect("it is writable");
        topology.events_record(seen, events)
    });
    set.node.applied.catalog.safeguards.source_events = Some(record);
    set.ask(|topology| {
        let due = topology.events_to_enable();
        let warning = topology.disabled_events().map(|check| check.text);
        (
            due.iter().map(|one| one.name.1.clone()).collect(),
            warning.unwrap_or_default(),
        )
    })
}

#[test]
fn event_that_was_created_just_before_a_failover_is_reported() {
    use EventStatus::{Disabled, Enabled, Replicated};

    let mut set = Fixture::new();
    observe(&mut set, 1, &[("on", Enabled), ("off", Disabled)]);
    set.node.intents.last_id += 1;
    let (due, warning) = observe(
        &mut set,
        2,
        &["on", "off", "new"].map(|name| (name, Replicated)),
    );
    assert_eq!(due, ["on"]);
    assert!(
        warning.starts_with("1 replicated")
            && warning
                .contains("`latin1_bin`; ALTER DEFINER = `app`@`%` EVENT `jobs`.`new` ENABLE;"),
        "{warning}"
    );

    let mut all = [("on", Enabled), ("off", Replicated), ("new", Replicated)];
    assert_eq!(observe(&mut set, 2, &all), (Vec::new(), warning));
    all[2].1 = Enabled;
    assert_eq!(observe(&mut set, 2, &all), Default::default());
}

#[test]
fn warning_comes_before_there_are_too_many_events() {
    for (count, warns) in [(EVENTS_MAX / 2, false), (EVENTS_MAX / 5 * 4, true)] {
        let mut set = Fixture::new();
        let names = Vec::from_iter((0..count).map(|n| n.to_string()));
        let all = Vec::from_iter(names.iter().map(|name| (&**name, EventStatus::Enabled)));
        observe(&mut set, 1, &all);
        assert_eq!(set.ask(|topology| topology.many_events().is_some()), warns);
    }
}
