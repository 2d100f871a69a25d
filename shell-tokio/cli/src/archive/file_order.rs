//! Makes the order of downloaded binlog files explicit where their names do not show it.
//!
//! The files' numbers always increase. But a glob sorts by name, which is wrong or leaves files out if
//! the sources used different base names, or once the number has grown by a digit.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, Result};
use kingbus_binlog::event::MAGIC;
use kingbus_source::number;

use crate::terminal::warning::{Warning, warn};

/// It sorts first and is no binlog, so `mysqlbinlog *` fails before it has applied anything.
const LIST: &str = "00-APPLY-ORDER.txt";

/// Lists the directory's binlog files in order, unless they differ only in their numbers.
pub(crate) fn explain(directory: &Path) -> Result<()> {
    let name = || directory.display().to_string();
    let mut names = binlog_names(directory).with_context(name)?;
    names.sort_by_cached_key(|name| (number(name), name.clone()));
    let pattern = |name: &String| {
        (
            name.len(),
            name.trim_end_matches(|c: char| c.is_ascii_digit())
                .to_owned(),
        )
    };
    if names
        .windows(2)
        .all(|pair| pattern(&pair[0]) == pattern(&pair[1]))
    {
        return Ok(());
    }
    fs::write(directory.join(LIST), names.join("\n") + "\n").with_context(name)?;
    warn(Warning::Advice(format!(
        "these files have different base names or widths, so a glob may miss or reorder them. \
         Apply them with: xargs -a {LIST} -d '\\n' mysqlbinlog | mysql"
    )));
    Ok(())
}

/// Warns that a file omits a part of the source's file.
pub(crate) fn warn_of_offsets(name: &str) {
    warn(Warning::Advice(format!(
        "{name} omits transactions of the source's file, so its offsets differ from the \
         positions that kingbus shows. Select by GTID, not with mysqlbinlog --start-position or \
         --stop-position"
    )));
}

fn binlog_names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let mut magic = [0; MAGIC.len()];
        let name = entry.file_name().into_string().ok();
        let name = name.filter(|name| !name.starts_with('.') && entry.path().is_file());
        let is_binlog = |_: &String| {
            File::open(entry.path())
                .and_then(|mut file| file.read_exact(&mut magic))
                .is_ok()
                && magic == MAGIC
        };
        names.extend(name.filter(is_binlog));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_listed_only_where_a_glob_would_be_wrong() {
        let listed = |names: &[&str]| {
            let directory = tempfile::tempdir().expect("a directory");
            fs::write(directory.path().join("notes.1"), "not a binlog").expect("written");
            for name in names {
                fs::write(directory.path().join(name), MAGIC).expect("written");
            }
            explain(directory.path()).expect("listed");
            fs::read_to_string(directory.path().join(LIST)).ok()
        };
        assert_eq!(listed(&["binlog.000009", "binlog.000010"]), None);
        for names in [
            ["mysql-bin.000009", "binlog.000010"],
            ["binlog.999999", "binlog.1000000"],
        ] {
            assert_eq!(listed(&names), Some(names.join("\n") + "\n"));
        }
    }
}
