//! Lists the settings that a copy must share with its source, because the binlog does not carry them.

use std::collections::BTreeMap;
use std::fmt;

use kingbus_api::facts::ZONE_OFFSETS;

use crate::printable;

type Variables = BTreeMap<String, String>;

struct Setting {
    name: &'static str,
    /// Whether the copy's data can differ. Otherwise only its clients notice.
    changes_data: bool,
    consequence: &'static str,
    remedy: &'static str,
}

const SETTINGS: [Setting; 3] = [
    Setting {
        name: "lower_case_table_names",
        changes_data: true,
        consequence: "it may not find the source's tables",
        remedy: "Initialize it with the source's value",
    },
    Setting {
        name: "system_time_zone",
        changes_data: true,
        consequence: "replicated statements that use the time zone store other times",
        remedy: "Restart it with the source's time zone in TZ",
    },
    Setting {
        name: "time_zone",
        changes_data: false,
        consequence: "its clients see and store other times",
        remedy: "Give it the source's value",
    },
];

/// A setting in which a copy differs from its source.
pub struct DifferentSetting {
    setting: &'static Setting,
    source: String,
    copy: String,
}

impl DifferentSetting {
    /// Compares the settings that are known of both servers.
    pub fn between(source: &Variables, copy: &Variables) -> Vec<DifferentSetting> {
        let differs = |setting: &'static Setting| {
            let (of_source, of_copy) = (source.get(setting.name)?, copy.get(setting.name)?);
            let is_equal = match setting.name {
                // The binlog names any other zone.
                "system_time_zone" => {
                    source.get("time_zone")? != "SYSTEM"
                        || match (offsets(source), offsets(copy)) {
                            (Some(one), Some(other)) => one == other,
                            _ => is_same_zone(of_source, of_copy),
                        }
                }
                // 2 differs from 1 only in how names are stored.
                "lower_case_table_names" => (of_source == "0") == (of_copy == "0"),
                _ => of_source == of_copy,
            };
            (!is_equal).then(|| DifferentSetting {
                setting,
                source: setting.describe(source),
                copy: setting.describe(copy),
            })
        };
        SETTINGS.iter().filter_map(differs).collect()
    }

    pub fn changes_data(&self) -> bool {
        self.setting.changes_data
    }
}

impl Setting {
    fn describe(&self, variables: &Variables) -> String {
        let value = &variables[self.name];
        printable(&match variables.get(ZONE_OFFSETS) {
            Some(offsets) if self.name == "system_time_zone" => format!("{value} ({offsets})"),
            _ => value.clone(),
        })
    }
}

/// They are unknown for a source that refuses the query, or that only an earlier version has seen.
fn offsets(variables: &Variables) -> Option<&str> {
    match variables.get("system_time_zone")?.as_str() {
        "UTC" => Some("00:00/00:00"),
        _ => variables.get(ZONE_OFFSETS).map(String::as_str),
    }
}

/// Compares abbreviations, of which one can be that of another season.
fn is_same_zone(one: &str, other: &str) -> bool {
    const PAIRS: [[&str; 2]; 4] = [
        ["UTC", "GMT"],
        ["GMT", "BST"],
        ["GMT", "IST"],
        ["IST", "IDT"],
    ];
    let region = |name: &'_ str| {
        let mut rest = ["ST", "DT", "T"]
            .iter()
            .filter_map(|end| name.strip_suffix(end));
        rest.next().unwrap_or(name).to_owned()
    };
    region(one) == region(other) || PAIRS.contains(&[one, other]) || PAIRS.contains(&[other, one])
}

/// The text follows the name of the copy.
impl fmt::Display for DifferentSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Setting {
            name,
            consequence,
            remedy,
            ..
        } = self.setting;
        let DifferentSetting { source, copy, .. } = self;
        write!(
            f,
            "has {name} = {copy}, and the source {source}, so {consequence}. {remedy}"
        )
    }
}

#[test]
fn system_time_zone_matters_only_if_the_source_uses_it() {
    for (time_zone, of_source, of_copy, differs) in [
        ("SYSTEM", "CST", "UTC", true),
        ("SYSTEM", "CET", "EET", true),
        ("SYSTEM", "UTC", "BST", true),
        ("SYSTEM", "CET", "CEST", false),
        ("SYSTEM", "EDT", "EST", false),
        ("SYSTEM", "BST", "GMT", false),
        ("+08:00", "CST", "UTC", false),
    ] {
        let variables = |system: &str| {
            let all = [("time_zone", time_zone), ("system_time_zone", system)];
            Variables::from(all.map(|(name, value)| (name.to_owned(), value.to_owned())))
        };
        let found = DifferentSetting::between(&variables(of_source), &variables(of_copy));
        assert_eq!(found.len(), usize::from(differs), "{of_source} {of_copy}");
    }
}
