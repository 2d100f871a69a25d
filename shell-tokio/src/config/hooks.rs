//! Parses the `[hooks]` section, which sets what runs on a failover or switchover.

use super::sections::HooksSection;

/// The failover hooks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hooks {
    /// A shell command.
    pub command: Option<String>,
    /// A URL to which the same event is posted.
    pub url: Option<String>,
    /// Whether the hooks make the new source writable.
    pub promote: bool,
}

/// Validates the section. The error holds the key and the problem.
pub(super) fn read(section: HooksSection) -> Result<Hooks, (&'static str, &'static str)> {
    let HooksSection {
        command,
        url,
        promote,
    } = section;
    if url.as_ref().is_some_and(|url| !url.starts_with("http://")) {
        let text = "must begin with http://; for others let `command` run curl";
        return Err(("hooks.url", text));
    }
    let promote = promote.unwrap_or(false);
    if promote && command.is_none() && url.is_none() {
        return Err((
            "hooks.promote",
            "needs a `command` or a `url` that promotes",
        ));
    }
    Ok(Hooks {
        command,
        url,
        promote,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hooks_promote_only_if_there_are_some() {
        let promotes = |text| read(toml::from_str(text).expect("TOML")).map(|hooks| hooks.promote);
        assert_eq!(promotes("command = 'true'"), Ok(false));
        assert_eq!(promotes("command = 'true'\npromote = true"), Ok(true));
        assert!(promotes("promote = true").is_err_and(|(key, _)| key == "hooks.promote"));
    }
}
