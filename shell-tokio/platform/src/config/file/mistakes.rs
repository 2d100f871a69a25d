//! Recognizes the TOML mistakes of people who are used to `my.cnf`.

use super::File;

/// Returns the remedy for a line that caused this error, if it is a common mistake.
pub(super) fn remedy(line: &str, error: &str) -> Option<&'static str> {
    let value = line.split_once('=')?.1.split('#').next()?.trim();
    let is_switch = ["on", "off", "yes", "no", "true", "false"]
        .contains(&value.trim_matches(['"', '\'']).to_lowercase().as_str());
    let is_toml = line.parse::<toml::Table>().is_ok();
    if error.starts_with("unknown field") {
        let alone = toml::from_str::<File>(line).err();
        let is_top_level =
            is_toml && alone.is_none_or(|error| !error.message().starts_with("unknown field"));
        is_top_level.then_some("this is a top-level key. Move it above the first [section]")
    } else if is_switch && (!is_toml || error.contains("expected a boolean")) {
        Some("write true or false, without quotes")
    } else {
        let is_bare = value.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/');
        (is_bare && !is_toml).then_some("put the value in quotes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_mistakes_name_their_fix() {
        for (text, fix) in [
            ("[cluster]\ncompression = true", None),
            ("[source]\nhost = 127.0.0.1", Some("in quotes")),
            ("[admin]\nrequire_tls = ON", Some("true or false")),
            ("[admin]\nrequire_tls = \"ON\"", Some("true or false")),
            ("[admin]\nsegment_mib = 8", Some("Move it")),
            ("[admin]\nlisten_on = 8", None),
        ] {
            let error = toml::from_str::<File>(text).err().expect("a mistake");
            let found = remedy(text.lines().last().expect("a line"), error.message());
            assert_eq!(found.is_some(), fix.is_some(), "{text}: {found:?}");
            assert!(
                found.unwrap_or_default().contains(fix.unwrap_or_default()),
                "{text}: {found:?}"
            );
        }
    }
}
