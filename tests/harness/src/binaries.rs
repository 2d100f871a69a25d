//! Locates the binaries that the tests run.

use std::env;
use std::path::{Path, PathBuf};

use crate::mysqld::Version;
use crate::scratch::cache;

/// Returns the `mysqld` of a version, which `ci/servers` installed in the cache. `$KINGBUS_MYSQLD`
/// replaces that of the latest version.
pub fn mysqld(version: Version) -> PathBuf {
    assert!(is_installed(version), "{}", not_installed(version));
    mysqld_path(version)
}

/// Whether this version of MySQL is available.
pub fn is_installed(version: Version) -> bool {
    mysqld_path(version).exists()
}

/// Returns the error message for a missing version.
pub(crate) fn not_installed(version: Version) -> String {
    let alternative = match version {
        Version::LATEST => ", or set KINGBUS_MYSQLD to a mysqld of that version",
        _ => "",
    };
    format!(
        "no {}: run `ci/servers {} {}`{alternative}",
        mysqld_path(version).display(),
        version.package(),
        cache().join("servers").display(),
    )
}

fn mysqld_path(version: Version) -> PathBuf {
    match env::var_os("KINGBUS_MYSQLD") {
        Some(path) if version == Version::LATEST => PathBuf::from(path),
        _ => cache().join(format!("servers/{}/bin/mysqld", version.package())),
    }
}

/// Returns a client tool of the latest version.
pub fn mysql_tool(name: &str) -> PathBuf {
    mysql_tool_of(Version::LATEST, name)
}

/// Returns a tool that belongs to a version's [`mysqld`]. It is searched for next to it, in the
/// `bin` next to its `sbin`, and on `PATH`.
pub fn mysql_tool_of(version: Version, name: &str) -> PathBuf {
    let mysqld = mysqld(version);
    if version.is_mariadb() {
        return mysqld.with_file_name(name.replace("mysql", "mariadb-").trim_end_matches('-'));
    }
    let directory = mysqld.parent().unwrap_or(Path::new("/"));
    let near = [directory.join(name), directory.join("../bin").join(name)];
    let path = env::var_os("PATH").unwrap_or_default();
    let anywhere = env::split_paths(&path).map(|directory| directory.join(name));
    near.into_iter()
        .chain(anywhere)
        .find(|program| program.exists())
        .unwrap_or_else(|| panic!("no {name} beside {} and none on PATH", mysqld.display()))
}

/// Returns the browser: `$KINGBUS_BROWSER`, or the `chromium` on `PATH`.
pub fn browser() -> PathBuf {
    if let Some(path) = env::var_os("KINGBUS_BROWSER") {
        return PathBuf::from(path);
    }
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .map(|directory| directory.join("chromium"))
        .find(|program| program.exists())
        .expect("no chromium on PATH: install it, or name another one in KINGBUS_BROWSER")
}

/// Returns the `kingbus` binary: `$KINGBUS_BIN`, or the one that cargo built next to this
/// executable.
pub fn kingbus() -> PathBuf {
    env::var_os("KINGBUS_BIN").map_or_else(|| built("kingbus"), PathBuf::from)
}

/// Returns the `kingbus` binary of a released version, which `ci/lib/released` installed in the cache.
pub fn released(commit: &str) -> PathBuf {
    let directory = cache().join("released");
    let path = directory.join(format!("kingbus-{commit}"));
    assert!(
        path.exists(),
        "no {}: run `ci/lib/released {}`",
        path.display(),
        directory.display()
    );
    path
}

/// Returns the `kingbus-sim` binary that cargo built next to this executable.
pub fn simulator() -> PathBuf {
    built("kingbus-sim")
}

fn built(name: &str) -> PathBuf {
    let this = env::current_exe().expect("the path of this program");
    // Test executables are in `deps`; other binaries are next to kingbus.
    this.ancestors()
        .skip(1)
        .take(2)
        .map(|directory| directory.join(name))
        .find(|program| program.is_file())
        .unwrap_or_else(|| panic!("no {name} near {}: run `ci/test build`", this.display()))
}
