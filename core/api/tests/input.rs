//! Tests the parsers of sizes, durations, times and positions, and changes to retention limits.

use kingbus_api::input::position::{Position, parse_gtids};
use kingbus_api::input::time::{self, Clock};
use kingbus_api::input::zone::Zone;
use kingbus_api::input::{InputError, duration, size};
use kingbus_api::retention::{Limits, LimitsChange};
use kingbus_binlog::scn::Scn;
use proptest::prelude::*;

const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
const DAY: u64 = 86_400;

/// 2020-01-02 09:05:00 UTC.
const THEN: u64 = 1_577_955_900;

fn clock() -> Clock {
    Clock::utc(THEN + 600)
}

#[track_caller]
fn assert_ambiguous<T: std::fmt::Debug>(parsed: Result<T, InputError>, readings: [&str; 2]) {
    let has_both = |text: &str| readings.iter().all(|reading| text.contains(reading));
    assert!(
        matches!(&parsed, Err(InputError::Ambiguous(text)) if has_both(text)),
        "{parsed:?}"
    );
}

#[test]
fn sizes_are_read_as_other_programs_write_them() {
    for (text, bytes) in [
        ("100GB", 100_000_000_000),
        ("100 GiB", 100 << 30),
        ("100G", 100 << 30),
        ("100Gi", 100 << 30),
        ("1.5TB", 1_500_000_000_000),
        ("1kb", 1_000),
        ("1MB", 1_000_000),
        ("20 bytes", 20),
        ("\u{a0}'100000000000'\r\n", 100_000_000_000),
    ] {
        assert_eq!(size::parse_limit(text), Ok(bytes), "{text}");
    }
    for text in [
        "",
        "GB",
        "-1",
        "1,5GB",
        "1.GB",
        "1.2.3GB",
        "1 000 GB",
        "1e9",
        "10%",
        "99999999999TB",
    ] {
        assert!(
            matches!(size::parse(text), Err(InputError::Invalid(_))),
            "{text}"
        );
    }
    assert_eq!(size::parse_rate("200MB/s"), Ok(200_000_000));
    assert_eq!(size::parse_rate("500000"), Ok(500_000));
}

#[test]
fn durations_are_read_as_other_programs_write_them() {
    for (text, seconds) in [
        ("90s", 90),
        ("30m", 1_800),
        (" 12H ", 43_200),
        ("1d12h", DAY * 3 / 2),
        ("1 day 12 hours", DAY * 3 / 2),
        ("1.5d", DAY * 3 / 2),
        ("2 weeks", 14 * DAY),
        ("3mo", 90 * DAY),
        ("1y", 365 * DAY),
    ] {
        assert_eq!(duration::parse_limit(text), Ok(seconds), "{text}");
    }
    for text in [
        "",
        "d",
        "-1d",
        "1 2h",
        "1d12",
        "1,5d",
        "500ms",
        "7 fortnights",
        "999999999999y",
    ] {
        assert!(
            matches!(duration::parse_limit(text), Err(InputError::Invalid(_))),
            "{text}"
        );
    }
}

#[test]
fn ambiguous_limits_are_refused_with_both_readings() {
    assert_ambiguous(duration::parse_limit("3M"), ["3min", "3mo"]);
    assert_ambiguous(duration::parse_limit("20"), ["20s", "20d"]);
    assert_ambiguous(size::parse_limit("20"), ["20B", "20GB"]);
    for zero in [
        duration::parse_limit("0"),
        duration::parse_limit("0d"),
        size::parse_limit("0"),
        size::parse_limit("0GB"),
    ] {
        assert_ambiguous(zero, ["keep everything", "keep nothing"]);
    }
}

#[test]
fn times_are_read_as_other_programs_print_them() {
    for text in [
        "2020-01-02T09:05:00Z",
        "2020-01-02t09:05:00.000000z",
        "2020-01-02 9:05",
        "2020/1/2 9:5:0",
        "200102  9:05:00",
        "#200102  9:05:00",
        "20200102090500",
        "20200102T090500Z",
        "2020-01-02 09:05:00 UTC",
        "2020-01-02 10:05:00 +0100",
        "2020-01-02 10:05:00+01",
        "2020-01-02T03:35:00-05:30",
        "2020-01-02 10:05:00 +0100 CET",
        "2020-01-02 17:05 Asia/Shanghai",
        "Thu Jan  2 09:05:00 UTC 2020",
        "Thu Jan  2 04:05:00 AM EST 2020",
        "Thu 02 Jan 2020 06:05:00 PM JST",
        "Thu, 02 Jan 2020 09:05:00 +0000",
        "Thu 2020-01-02 10:05:00 CET",
        "1577955900",
        "@1577955900",
        "10 minutes ago",
        "now-10m",
    ] {
        assert_eq!(time::parse(text, &clock()), Ok(THEN * 1_000_000), "{text}");
    }
    assert_eq!(time::parse("1970-01-02", &clock()), Ok(DAY * 1_000_000));
}

#[test]
fn impossible_and_ambiguous_times_are_refused() {
    for text in [
        "",
        "yesterday",
        "2026-02-31",
        "2100-02-29",
        "2026-13-01",
        "2026-12",
        "1969-12-31",
        "10000-01-01",
        "2026-12-22 25:00",
        "2026-12-22 10.30",
        "2026-12-22 13:00 PM",
        "2026-12-22 10:00 CST",
        "2026-12-22 10:00 +25:00",
        // A `+` that was not escaped in a URL.
        "2026-12-22T10:00:00 02:00",
        "22.12.2026",
        "1577955900000",
    ] {
        assert!(
            matches!(time::parse(text, &clock()), Err(InputError::Invalid(_))),
            "{text}"
        );
    }
    assert_ambiguous(
        time::parse("01/02/2024", &clock()),
        ["2024-01-02", "2024-02-01"],
    );
    assert_ambiguous(time::parse("3M ago", &clock()), ["3min", "3mo"]);
    let repeated = time::parse("2026-10-25 02:30 Europe/Berlin", &clock());
    assert_ambiguous(repeated, ["00:30:00Z", "01:30:00Z"]);
}

#[test]
fn time_without_a_zone_is_in_that_of_the_clock() {
    let at = |zone, text| time::parse(text, &Clock { zone, ..clock() });
    let berlin = Zone::named("Europe/Berlin").ok_or_else(String::new);
    assert_eq!(at(berlin, "2020-01-02 10:05"), Ok(THEN * 1_000_000));
    let unknown = || Err("it is unknown".to_owned());
    assert!(at(unknown(), "2020-01-02 10:05").is_err());
    assert_eq!(
        at(unknown(), "2020-01-02 10:05+01:00"),
        Ok(THEN * 1_000_000)
    );
}

#[test]
fn positions_have_one_grammar() {
    let set = |text: &str| Position::Gtids(text.parse().expect("a set"));
    let file = |offset| Position::File {
        name: "binlog.000042".to_owned(),
        offset,
    };
    let (gtid, two) = (
        format!("{UUID}:5"),
        format!("{UUID}:1-5,{}:1", UUID.replace('3', "4")),
    );
    for (text, expected) in [
        ("5", Position::Scn(Scn(5))),
        ("scn:5", Position::Scn(Scn(5))),
        ("SCN 5", Position::Scn(Scn(5))),
        ("now", Position::Latest),
        ("Latest", Position::Latest),
        ("earliest", Position::Earliest),
        (
            &gtid.to_uppercase(),
            Position::Gtid(gtid.parse().expect("a GTID")),
        ),
        (&format!("{gtid}-5"), set(&gtid)),
        (&two.replace(',', ",\\n"), set(&two)),
        (&format!("'{}'", two.replace(',', ",\r\n")), set(&two)),
        ("binlog.000042", file(None)),
        ("./binlog.000042:157", file(Some(157))),
        (
            "2020-01-02 09:05:00.000000",
            Position::Time(THEN * 1_000_000),
        ),
    ] {
        assert_eq!(Position::parse(text, &clock()), Ok(expected), "{text}");
    }
    for (text, reason) in [
        ("soon", "not a position"),
        ("binlog.000042:x", "not a position"),
        (UUID, "not a GTID set"),
        ("2026-02-31 10:00:00.000000", "not a valid date"),
    ] {
        let error = Position::parse(text, &clock()).expect_err(text).to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn bare_number_is_a_unix_time_only_if_it_cannot_be_an_scn() {
    let parse = |text, last| Position::parse_or_unix_time(text, &clock(), || Ok(Scn(last)));
    assert_eq!(parse("5", 3), Ok(Position::Scn(Scn(5))));
    assert_eq!(parse("1577955900", 3), Ok(Position::Time(THEN * 1_000_000)));
    assert_eq!(parse("scn:1577955900", 3), Ok(Position::Scn(Scn(THEN))));
    assert_ambiguous(parse("1577955900", THEN), ["scn:1577955900", "@1577955900"]);
}

#[test]
fn changing_one_limit_keeps_the_others() {
    let before = Limits {
        bytes: Some(1 << 30),
        seconds: Some(7 * DAY),
        held_seconds: 60,
        ..Limits::default()
    };
    let text = |text: &str| Some(text.to_owned());
    let apply = |change: LimitsChange| change.apply(before, Some(500_000_000_000));
    let unchanged = LimitsChange::default;
    assert_eq!(
        apply(LimitsChange {
            size: text("2G"),
            ..unchanged()
        }),
        Ok(Limits {
            bytes: Some(2 << 30),
            ..before
        })
    );
    assert_eq!(
        apply(LimitsChange {
            age: text("none"),
            free: text("10%"),
            ..unchanged()
        }),
        Ok(Limits {
            seconds: None,
            free_bytes: Some(50_000_000_000),
            ..before
        })
    );
    assert_eq!(
        apply(LimitsChange {
            grace_size: text("0"),
            grace_age: text("0"),
            ..unchanged()
        }),
        Ok(Limits {
            held_bytes: 0,
            held_seconds: 0,
            ..before
        })
    );
    assert!(matches!(
        apply(LimitsChange {
            free: text("100%"),
            ..unchanged()
        }),
        Err(("free", _))
    ));
    assert_eq!(
        before.to_string(),
        "size 1 GiB, age 7 days (up to 16 GiB or 60 s more for lagging readers)"
    );
}

proptest! {
    #[test]
    fn what_is_printed_is_read_back(number in 1_u64..1 << 33, shift in 0..20, us in 0_u64..1 << 57) {
        prop_assert_eq!(size::parse_limit(&size::exact(number << shift)), Ok(number << shift));
        prop_assert_eq!(duration::parse_limit(&duration::exact(number * 60)), Ok(number * 60));
        prop_assert_eq!(Position::parse(&time::format(us), &clock()), Ok(Position::Time(us)));
    }

    #[test]
    fn any_text_is_parsed_or_refused(
        text in "(20|26|0|[0-9]{1,20}|[-+:./ ,TZM%@#éİ]|now| ago|scn|GB|d|PM|Jan){0,12}"
    ) {
        let _ = (size::parse_limit(&text), size::parse_share(&text, Some(u64::MAX)), parse_gtids(&text));
        let _ = (duration::parse_limit(&text), Position::parse(&text, &clock()), Zone::named(&text));
    }
}

#[test]
fn share_of_a_disk_is_printed_with_a_few_digits() {
    let share = size::parse_share("10%", Some(269_490_393_088));
    let bytes = share.expect("a percentage").expect("valid");
    assert_eq!(size::exact(bytes), "26.9 GB");
    assert_eq!(
        [1_536 << 20, 100 << 30].map(size::exact),
        ["1.5 GiB", "100 GiB"]
    );
}
