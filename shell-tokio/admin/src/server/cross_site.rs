//! Protects against cross-site requests and DNS rebinding. A web page can make the browser send
//! requests to loopback ports, where no token is required.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, header};
use kingbus_admin_api::headers::{host_name, is_loopback};
use kingbus_platform::os;

const HOSTS: &str = "/etc/hosts";

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Returns the reason to reject a request, if any. `is_own` tests whether a host name refers to
/// this machine, and `open` means that the port needs no token.
pub(crate) fn refusal(
    headers: &HeaderMap,
    is_own: impl Fn(&str) -> bool,
    open: bool,
) -> Option<&'static str> {
    let text = |name| {
        let value = headers.get(name);
        value.map(|value| std::str::from_utf8(value.as_bytes()).unwrap_or_default())
    };
    let host = text(header::HOST);
    if text(SEC_FETCH_SITE).is_some_and(|site| !["same-origin", "none"].contains(&site)) {
        return Some("cross-site requests are not allowed");
    }
    let of_page = text(header::ORIGIN).map(|origin| origin.split_once("://").map(|(_, host)| host));
    if of_page.is_some_and(|page| page.is_none() || page != host) {
        return Some("cross-site requests are not allowed (Origin header)");
    }
    // DNS rebinding: to the browser, the attacker's site and this port are the same origin.
    match open && host.is_some_and(|host| !is_loopback(host) && !is_own(host_name(host))) {
        true => Some(
            "the Host header is not a loopback name. Use 127.0.0.1 or localhost, map the name to a \
             loopback address in /etc/hosts, or set admin.token",
        ),
        false => None,
    }
}

/// Whether `name` is this machine's host name or a loopback alias in its hosts file. An attacker
/// controls only DNS.
pub(crate) fn is_this_machine(name: &str) -> bool {
    name.eq_ignore_ascii_case(&os::hostname())
        || std::fs::read_to_string(HOSTS).is_ok_and(|hosts| is_alias(name, &hosts))
}

/// Whether `hosts`, in hosts(5) format, maps `name` to a loopback address.
fn is_alias(name: &str, hosts: &str) -> bool {
    hosts.lines().any(|line| {
        let said = line.split('#').next().unwrap_or_default();
        let mut words = said.split_whitespace();
        let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
        address.is_some_and(|address| address.is_loopback())
            && words.any(|word| word.eq_ignore_ascii_case(name))
    })
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn refused(headers: &[(&'static str, &'static str)], open: bool) -> bool {
        let headers = headers.iter().map(|(name, value)| {
            let name = HeaderName::from_static(name);
            (name, HeaderValue::from_static(value))
        });
        let is_own = |name: &str| name.eq_ignore_ascii_case("db-cache-1");
        refusal(&headers.collect(), is_own, open).is_some()
    }

    #[test]
    fn non_browser_and_same_origin_requests_pass() {
        for host in [
            "127.0.0.1:9306",
            "localhost",
            "[::1]:9306",
            "DB-cache-1:9306",
        ] {
            assert!(!refused(&[("host", host)], true), "{host}");
        }
        assert!(!refused(&[], true));
        let own = [
            ("host", "localhost:9306"),
            ("origin", "http://localhost:9306"),
        ];
        assert!(!refused(&own, true));
        assert!(!refused(&[("sec-fetch-site", "none")], true));
        // With a token the client is authenticated, so the host name does not matter.
        assert!(!refused(&[("host", "kingbus.example.com")], false));
    }

    #[test]
    fn aliases_of_loopback_are_this_machine() {
        let hosts = "127.0.1.1\tkingbus.local  Bus # not\n::1 six\n10.0.0.1 db1 \n# 127.0.0.1 old";
        for name in ["kingbus.local", "bus", "six"] {
            assert!(is_alias(name, hosts), "{name}");
        }
        for name in ["not", "db1", "old", "10.0.0.1", "", "evil.example"] {
            assert!(!is_alias(name, hosts), "{name}");
        }
    }

    #[test]
    fn cross_site_requests_are_rejected() {
        for open in [false, true] {
            assert!(refused(&[("sec-fetch-site", "cross-site")], open));
            for origin in ["http://evil.example", "null", "http://localhost:8080"] {
                assert!(refused(
                    &[("host", "localhost:9306"), ("origin", origin)],
                    open
                ));
            }
        }
        let renamed = [
            ("host", "evil.example:9306"),
            ("origin", "http://evil.example:9306"),
        ];
        assert!(refused(&renamed, true));
    }
}
