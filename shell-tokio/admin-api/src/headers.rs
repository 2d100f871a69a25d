//! Names the headers of the admin API, and parses the `Host` header.

use std::net::IpAddr;

use kingbus_api::input::bare_host;

/// The header in which a client names its user for the timeline. The name is not verified.
pub const USER_HEADER: &str = "kingbus-user";

/// The response header that marks a request that names no stream, although the default one is unused.
pub const UNUSED_DEFAULT: &str = "kingbus-default-stream-unused";

/// The response header with the position after which the stream starts. A consumer that loses the
/// connection before its first line cannot ask for `latest` again.
pub const START_HEADER: &str = "kingbus-after";

/// The request header with the position after which server-sent events resume.
pub const LAST_EVENT_ID: &str = "last-event-id";

/// The media type of server-sent events.
pub const EVENT_STREAM: &str = "text/event-stream";

/// Strips the port from a host.
pub fn host_name(host: &str) -> &str {
    let has_port = host
        .rsplit_once(':')
        .filter(|(_, port)| !port.contains(']'));
    let name = has_port.map_or(host, |(name, _)| name);
    bare_host(name)
}

/// Whether a host, with or without a port, is `localhost` or a loopback address.
pub fn is_loopback(host: &str) -> bool {
    let name = host_name(host);
    let address = name.parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}
