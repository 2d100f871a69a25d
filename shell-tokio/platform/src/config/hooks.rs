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
    /// Whether the hooks fence a source that cannot be made read-only.
    pub fence: bool,
}

/// Validates the section. The error holds the key and the problem.
pub(super) fn read(section: HooksSection) -> Result<Hooks, (&'static str, &'static str)> {
    let HooksSection {
        command,
        url,
        promote,
        fence,
    } = section;
    let is_http = |url: &String| url.starts_with("http://") || url.starts_with("https://");
    if !url.iter().all(is_http) {
        return Err(("hooks.url", "must start with http:// or https://"));
    }
    let promote = promote.unwrap_or(false);
    if promote && command.is_none() && url.is_none() {
        return Err((
            "hooks.promote",
            "requires a `command` or a `url` that performs the promotion",
        ));
    }
    let fence = fence.unwrap_or(false);
    if fence && command.is_none() && url.is_none() {
        return Err((
            "hooks.fence",
            "requires a `command` or a `url` that performs the fencing",
        ));
    }
    Ok(Hooks {
        command,
        url,
        promote,
        fence,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_http_or_https() {
        let is_accepted = |text| read(toml::from_str(text).expect("TOML")).is_ok();
        assert!(is_accepted("url = 'http://a/'") && is_accepted("url = 'https://a/'"));
        assert!(!is_accepted("url = 'ftp://a/'"));
    }

    #[test]
    fn hooks_promote_only_if_there_are_some() {
        let promotes = |text| read(toml::from_str(text).expect("TOML")).map(|hooks| hooks.promote);
        assert_eq!(promotes("command = 'true'"), Ok(false));
        assert_eq!(promotes("command = 'true'\npromote = true"), Ok(true));
        assert!(promotes("promote = true").is_err_and(|(key, _)| key == "hooks.promote"));
    }
}
