//! Validates the names of new accounts. An account is a user name without a host, and so is valid
//! from every host, like `'name'@'%'` in MySQL.

use kingbus_base::invalid::InvalidValue;
use kingbus_base::text::{is_unprintable, printable};

/// MySQL's maximum user name length.
const CHARACTERS_MAX: usize = 32;

/// Longest host that is quoted in an error.
const HOST_CHARACTERS_MAX: usize = 255;

/// Checks a user name. The error is a message for the user.
pub fn check(name: &str) -> Result<(), InvalidValue> {
    if name.is_empty() || name.chars().count() > CHARACTERS_MAX {
        return Err(InvalidValue::new(format!(
            "A user name must have 1 to {CHARACTERS_MAX} characters."
        )));
    }
    match name.contains(is_unprintable) {
        true => Err(InvalidValue::new(
            "A user name must not contain line breaks or control characters.",
        )),
        false => Ok(()),
    }
}

/// Returns the user name of `name`, `name@%` or `'name'@'%'`. Fails for any other host.
pub fn without_host(account: &str) -> Result<&str, InvalidValue> {
    match account.rsplit_once('@') {
        None => Ok(account),
        Some((name, host)) if unquoted(host) == "%" => Ok(unquoted(name)),
        Some((_, host)) => Err(InvalidValue::new(host_refusal(unquoted(host)))),
    }
}

/// Explains that an account cannot be restricted to `host`.
pub fn host_refusal(host: &str) -> String {
    let host: String = host.chars().take(HOST_CHARACTERS_MAX).collect();
    format!(
        "kingbus does not support host names or patterns in accounts ('{}'). Use '%' or omit the host, \
         and restrict access with a firewall or REQUIRE X509.",
        printable(&host)
    )
}

fn unquoted(text: &str) -> &str {
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    ['\'', '"', '`']
        .into_iter()
        .find_map(inside)
        .unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wildcard_host_is_accepted() {
        for account in ["a", "a@%", "'a'@'%'", "`a`@`%`", "a@'%'"] {
            assert_eq!(without_host(account), Ok("a"), "{account}");
        }
        for account in ["a@10.%", "'a'@'10.%'"] {
            let refusal = without_host(account).expect_err("refused");
            assert!(refusal.to_string().contains("('10.%')"), "{refusal}");
        }
    }

    #[test]
    fn names_are_short_and_printable() {
        assert_eq!(check(&"é".repeat(32)), Ok(()));
        for name in ["", &"a".repeat(33), "a\nb", "a\x1b[2J"] {
            assert!(check(name).is_err(), "{name:?}");
        }
    }
}
