//! Finds the local node's admin address and token in its configuration, so that `kingbus status`
//! needs no arguments there.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use kingbus_platform::config::{AdminEndpoint, user_input};

/// Default locations of the configuration file.
const PLACES: [&str; 2] = ["kingbus.toml", "/etc/kingbus/kingbus.toml"];

/// Returns the path of the local configuration file, which may not exist.
pub(crate) fn place() -> PathBuf {
    let found = PLACES.iter().find(|place| Path::new(place).exists());
    PathBuf::from(found.unwrap_or(&PLACES[0]))
}

/// Reads the admin settings from the named file or a default location. Returns `None` if there is
/// no file that this user can read, and an error if the named file is unusable. Other unusable
/// files are reported to `say`.
pub(crate) fn find(named: Option<&Path>, say: impl Fn(&str)) -> Result<Option<AdminEndpoint>> {
    if let Some(file) = named {
        let option = || format!("--config {}", file.display());
        let text = user_input::read(file).with_context(option)?;
        let found = AdminEndpoint::parse(&text).map_err(anyhow::Error::from);
        return found.map(Some).with_context(option);
    }
    for place in PLACES.map(Path::new) {
        match read_found(place)
            .map(|text| text.map(|text| AdminEndpoint::parse(&text).map_err(anyhow::Error::from)))
        {
            Ok(None) => {}
            Ok(Some(Ok(found))) => return Ok(Some(found)),
            Ok(Some(Err(error))) | Err(error) => {
                say(&format!("ignoring {}: {error:#}", place.display()));
            }
        }
    }
    Ok(None)
}

/// Reads a configuration from a default location. It decides which token file is read and where the
/// token is sent, so a file in the working directory is rejected if another user controls it.
fn read_found(place: &Path) -> Result<Option<String>> {
    let mut file = match File::open(place) {
        Ok(file) => file,
        Err(error)
            if [ErrorKind::NotFound, ErrorKind::PermissionDenied].contains(&error.kind()) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    };
    let found = file.metadata()?;
    let own = [0, rustix::process::geteuid().as_raw()];
    if !place.is_absolute() && (!own.contains(&found.uid()) || found.mode() & 0o002 != 0) {
        bail!("it is writable by another user. Pass it with --config if you trust it");
    }
    let mut bytes = Vec::new();
    let read = file.read_to_end(&mut bytes);
    let text = read.and_then(|_| user_input::text(&bytes));
    Ok(Some(text?))
}

/// Whether the address as typed by the operator refers to `address`.
pub(crate) fn is_at(address: SocketAddr, written: &str) -> bool {
    let means = |written: &str| written.parse() == Ok(address);
    match written.strip_prefix("localhost:") {
        Some(port) => means(&format!("127.0.0.1:{port}")) || means(&format!("[::1]:{port}")),
        None => means(written),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn configuration_that_others_write_to_is_not_used_unless_named() {
        let file = tempfile::NamedTempFile::new_in(".").expect("a file");
        std::fs::write(file.path(), "[admin]\nlisten = \"127.0.0.1:7\"").expect("written");
        let here = Path::new(file.path().file_name().expect("a name"));
        for (mode, used) in [(0o600, true), (0o644, true), (0o666, false)] {
            let permissions = std::fs::Permissions::from_mode(mode);
            std::fs::set_permissions(here, permissions).expect("set");
            assert_eq!(read_found(here).is_ok(), used, "{mode:o}");
            let named = find(Some(here), |_| {}).expect("used").expect("there");
            assert_eq!(named.address.port(), 7);
        }
        assert_eq!(read_found(Path::new("none.toml")).unwrap(), None);
        assert!(
            find(Some(Path::new("none.toml")), |_| {})
                .is_err_and(|error| error.to_string().contains("none.toml"))
        );
    }

    #[test]
    fn addresses_of_the_own_node_are_known() {
        let own = "127.0.0.1:9306".parse().expect("an address");
        assert!(is_at(own, "127.0.0.1:9306") && is_at(own, "localhost:9306"));
        for other in ["127.0.0.1:9307", "db1:9306", "localhost:93060", "127.0.0.1"] {
            assert!(!is_at(own, other), "{other}");
        }
    }
}
