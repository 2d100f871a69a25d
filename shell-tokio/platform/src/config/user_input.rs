//! Parses user-supplied values and files leniently, tolerating what editors and tools add.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use kingbus_base::invalid::InvalidValue;

const MYSQL_PORT: u16 = 3306;

/// The characters that web pages and word processors substitute for quotes and spaces.
pub const TYPOGRAPHIC: [char; 5] = ['\u{a0}', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}'];

/// Whether a file is world-readable.
pub fn is_world_readable(file: &Path) -> bool {
    let found = std::fs::metadata(file);
    found.is_ok_and(|found| found.permissions().mode() & 0o004 != 0)
}

/// Reads a text file in UTF-8, with or without a byte order mark, or in UTF-16 with one.
pub fn read(file: &Path) -> io::Result<String> {
    text(&std::fs::read(file)?)
}

/// Decodes file content as [`read`] does.
pub fn text(bytes: &[u8]) -> io::Result<String> {
    decode(bytes).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "not UTF-8 text; save it as UTF-8",
        )
    })
}

fn decode(bytes: &[u8]) -> Option<String> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => String::from_utf8(text.to_vec()).ok(),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        text => String::from_utf8(text.to_vec()).ok(),
    }
}

fn utf16(text: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (units, []) = text.as_chunks::<2>() else {
        return None;
    };
    let units: Vec<u16> = units.iter().map(|bytes| unit(*bytes)).collect();
    String::from_utf16(&units).ok()
}

/// Removes the offending value from an error message, since it may be a password of the wrong type.
pub fn without_value(message: &str) -> String {
    let message = plain_types(message);
    match (message.split_once(": "), message.rsplit_once(", expected ")) {
        (Some((what @ ("invalid type" | "invalid value"), _)), Some((_, expected))) => {
            format!("{what}, expected {expected}")
        }
        _ => message,
    }
}

/// Replaces the Rust type that a deserialization error expects with a description.
pub fn plain_types(message: &str) -> String {
    let Some((front, expected)) = message.rsplit_once(", expected ") else {
        return message.to_owned();
    };
    let (name, place) = expected.split_at(expected.find(" at line ").unwrap_or(expected.len()));
    let name = match name {
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number, 0 or greater",
        "a boolean" => "true or false",
        "a sequence" => "a list in square brackets",
        "path string" => "a path in quotes",
        _ if name.starts_with("struct ") => "a table of keys and values",
        _ => name,
    };
    format!("{front}, expected {name}{place}")
}

/// Strips a leading byte order mark and trailing newlines from a secret read from a file or
/// variable.
pub fn secret(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}');
    text.trim_end_matches(['\r', '\n'])
}

/// Expands a leading `~` to the home directory, as a shell does. If the literal path exists, as
/// earlier versions created it, it is used unchanged.
pub fn path(path: &Path, home: Option<String>) -> Result<PathBuf, InvalidValue> {
    let Some(Component::Normal(first)) = path.components().next() else {
        return Ok(path.to_owned());
    };
    let user = first.to_str().and_then(|first| first.strip_prefix('~'));
    match (user, home.filter(|home| !home.is_empty())) {
        (None, _) => Ok(path.to_owned()),
        (Some(_), _) if path.exists() => Ok(path.to_owned()),
        (Some(""), Some(home)) => {
            let rest = path.strip_prefix(first).unwrap_or(path);
            Ok(Path::new(&home).join(rest))
        }
        (Some(""), None) => Err(InvalidValue::new(format!(
            "`{}`: cannot expand ~ because HOME is not set. Use an absolute path",
            path.display()
        ))),
        (Some(_), _) => Err(InvalidValue::new(format!(
            "`{0}`: ~USER is not expanded. Use an absolute path, or ./{0} for a name that starts with ~",
            path.display()
        ))),
    }
}

/// Parses the host and port of a MySQL server: `db1`, `db1:3307`, `mysql://db1`, `::1`,
/// `[::1]:3307`. A port in `text` overrides the default port.
pub fn server(text: &str, port: u16) -> Result<(String, u16), InvalidValue> {
    match host(text)? {
        (host, None) => Ok((host, port)),
        (host, Some(named)) if port == named || port == MYSQL_PORT => Ok((host, named)),
        (_, Some(named)) => {
            let text = text.trim();
            Err(InvalidValue::new(format!(
                "`{text}` includes port {named}, which conflicts with port = {port}"
            )))
        }
    }
}

/// Splits `text` into the host, with IPv6 addresses in brackets, and an optional port.
pub fn host(text: &str) -> Result<(String, Option<u16>), InvalidValue> {
    let text = text.trim();
    let text = text.strip_prefix("mysql://").unwrap_or(text);
    let text = text.strip_suffix('/').unwrap_or(text);
    if text.parse::<std::net::Ipv6Addr>().is_ok() {
        return Ok((format!("[{text}]"), None));
    }
    let (host, named) = match text.rsplit_once(':') {
        Some((host, named)) if !text.ends_with(']') => (host, Some(named)),
        Some(_) | None => (text, None),
    };
    if host.is_empty() || host.contains(['/', '@']) || host.contains(char::is_whitespace) {
        return Err(InvalidValue::new(format!(
            "`{text}` is not a valid host name or address, such as db1.example.com"
        )));
    }
    let port = named.map(|named| match named.parse::<u16>() {
        Ok(port) if port != 0 => Ok(port),
        Ok(_) | Err(_) => Err(InvalidValue::new(format!(
            "`{named}` in `{text}` is not a valid port (1 to 65535)"
        ))),
    });
    Ok((host.to_owned(), port.transpose()?))
}

/// Parses name server addresses.
pub fn name_servers(texts: &[String]) -> Result<Vec<std::net::SocketAddr>, InvalidValue> {
    let read = |text: &String| {
        let wrong = || {
            InvalidValue::new(format!(
                "`{text}` is not a valid address, such as 10.0.0.2 or 127.0.0.1:8600"
            ))
        };
        crate::os::srv::name_server(text.trim()).ok_or_else(wrong)
    };
    texts.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_for_their_owner_and_group() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (mode, open) in [(0o600, false), (0o640, false), (0o644, true)] {
            let permissions = std::fs::Permissions::from_mode(mode);
            std::fs::set_permissions(file.path(), permissions).expect("set");
            assert_eq!(is_world_readable(file.path()), open, "{mode:o}");
        }
    }

    #[test]
    fn text_is_read_as_editors_save_it() {
        let le = b"\xff\xfer\0\xe9\0\r\0\n\0";
        let be = b"\xfe\xff\0r\0\xe9\0\r\0\n";
        for bytes in [&b"r\xc3\xa9\r\n"[..], b"\xef\xbb\xbfr\xc3\xa9\r\n", le, be] {
            assert_eq!(decode(bytes).as_deref(), Some("r\u{e9}\r\n"));
        }
        for bytes in [&b"r\xe9"[..], b"\xff\xfer", b"\xff\xfe\0\xd8"] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }

    #[test]
    fn what_tools_put_around_a_secret_is_not_part_of_it() {
        for text in ["p w", "p w\n", "p w\r\n", "\u{feff}p w\r\n\r\n"] {
            assert_eq!(secret(text), "p w");
        }
        assert_eq!(secret(" p\nw \n"), " p\nw ");
    }

    #[test]
    fn tilde_is_the_home_directory() {
        let home = || Some("/home/me".to_owned());
        let meant = |text: &str| path(Path::new(text), home());
        for (text, expected) in [
            ("~/kingbus", "/home/me/kingbus"),
            ("~", "/home/me"),
            ("/a/~/b", "/a/~/b"),
            ("./~/b", "./~/b"),
            ("a~", "a~"),
        ] {
            assert_eq!(meant(text), Ok(PathBuf::from(expected)), "{text}");
        }
        assert!(meant("~you/a").is_err_and(|error| error.to_string().contains("absolute path")));
        assert!(
            path(Path::new("~/a"), None).is_err_and(|error| error.to_string().contains("HOME"))
        );
    }

    #[test]
    fn host_and_port_are_told_apart() {
        for (text, port, expected) in [
            ("db1", 3306, ("db1", 3306)),
            (" db1:3307 ", 3306, ("db1", 3307)),
            ("db1:3307", 3307, ("db1", 3307)),
            ("mysql://db1:3307/", 3306, ("db1", 3307)),
            ("::1", 3307, ("[::1]", 3307)),
            ("[::1]", 3307, ("[::1]", 3307)),
            ("[::1]:3307", 3306, ("[::1]", 3307)),
        ] {
            let (host, port) = server(text, port).expect(text);
            assert_eq!((host.as_str(), port), expected, "{text}");
        }
        for text in [
            "",
            ":3306",
            "db1:x",
            "db1:0",
            "db1:3308",
            "http://db1",
            "u@db1",
            "a b",
        ] {
            assert!(server(text, 3307).is_err(), "{text}");
        }
    }
}
