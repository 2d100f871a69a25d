//! Tests that times in SQL are in the session's zone.

use std::sync::Arc;

use kingbus_server::{Greeting, NodeRequest};

use super::client::{Client, NOW, PYMYSQL, greeting};
use super::describe::answers;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Logs in as the operator, at a node whose source has these zones.
fn operator(time_zone: &str, system_time_zone: &str) -> Client {
    let variables = [
        ("time_zone", time_zone),
        ("system_time_zone", system_time_zone),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let greeting = Greeting {
        variables: Arc::new(variables.into()),
        ..greeting()
    };
    Client::logged_in_as("admin", PYMYSQL, greeting)
}

/// Returns the Unix time that `PURGE BINARY LOGS BEFORE` requests, or the error.
fn cutoff(client: &mut Client, time: &str) -> Result<u64, String> {
    client.asked.clear();
    let answer = answers(&client.query(&format!("PURGE BINARY LOGS BEFORE {time}")));
    match client.asked[..] {
        [NodeRequest::PurgeBefore(unix_s)] => Ok(unix_s),
        _ => Err(answer),
    }
}

#[test]
fn literal_is_in_the_zone_of_the_source_until_the_session_sets_one() {
    let mut client = operator("+08:00", "UTC");
    assert_eq!(cutoff(&mut client, "'1970-01-02'"), Ok(16 * HOUR));
    assert_eq!(cutoff(&mut client, "19700102"), Ok(16 * HOUR));
    client.query("SET time_zone = 'America/New_York'");
    assert_eq!(cutoff(&mut client, "'1970-01-02'"), Ok(29 * HOUR));
    assert_eq!(
        cutoff(&mut client, "'1970-07-01'"),
        Ok(181 * DAY + 4 * HOUR)
    );
    assert!(answers(&client.query("SET time_zone = 'Mars/Olympus'")).contains("ERR 1298"));
    client.query("SET time_zone = SYSTEM");
    assert_eq!(cutoff(&mut client, "'1970-01-02'"), Ok(DAY));
}

#[test]
fn unresolved_zone_refuses_only_what_depends_on_it() {
    let mut client = operator("SYSTEM", "CST");
    for time in ["'2026-01-02'", "CURDATE()", "'2026-01-02' - INTERVAL 1 DAY"] {
        let error = cutoff(&mut client, time).expect_err(time);
        assert!(
            error.contains("ERR 1525") && error.contains("SYSTEM (CST)"),
            "{error}"
        );
    }
    assert_eq!(
        cutoff(&mut client, "'1970-01-02 00:00+08:00'"),
        Ok(16 * HOUR)
    );
    assert_eq!(
        cutoff(&mut client, "NOW() - INTERVAL 3 DAY"),
        Ok(NOW - 3 * DAY)
    );
}

#[test]
fn intervals_are_added_as_in_mysql() {
    let mut client = operator("+08:00", "UTC");
    let midnight = (NOW + 8 * HOUR) / DAY * DAY - 8 * HOUR;
    client.query("SET @cutoff = NOW() - INTERVAL 1 WEEK");
    for (time, expected) in [
        ("DATE_SUB(NOW(), INTERVAL 12 HOUR)", NOW - 12 * HOUR),
        ("DATE_ADD(UTC_TIMESTAMP, INTERVAL -2 MINUTE)", NOW - 120),
        (
            "now() - interval '3' day + interval 1 second",
            NOW - 3 * DAY + 1,
        ),
        (
            "DATE_SUB(CURRENT_DATE, INTERVAL 10 DAY)",
            midnight - 10 * DAY,
        ),
        ("DATE(NOW() - INTERVAL 1 DAY)", midnight - DAY),
        ("'1970-03-31 08:00' - INTERVAL 1 MONTH", 58 * DAY),
        ("@cutoff", NOW - 7 * DAY),
    ] {
        assert_eq!(cutoff(&mut client, time), Ok(expected), "{time}");
    }
    for time in [
        "0",
        "20",
        "NULL",
        "NOW() - INTERVAL 1.5 DAY",
        "NOW() + INTERVAL 9223372036854775807 YEAR",
    ] {
        assert!(
            cutoff(&mut client, time).is_err_and(|error| error.contains("ERR 1525")),
            "{time}"
        );
    }
    let packets = client.query("SELECT NOW(), UTC_TIMESTAMP(), CURDATE()");
    let bytes: Vec<u8> = packets
        .into_iter()
        .flat_map(|(_, payload)| payload)
        .collect();
    let shown = String::from_utf8_lossy(&bytes);
    assert!(
        shown.contains("2026-11-21 02:32:24") && shown.contains("2026-11-20 18:32:24"),
        "{shown}"
    );
}
