//! Locates the binaries that the tests run.

use std::env;
use std::path::{Path, PathBuf};

use crate::matrix::Versions;
use crate::mysqld::Version;
use crate::scratch::cache;
use crate::tools;

/// Returns the `mysqld` of a version. `$KINGBUS_MYSQLD` replaces that of [`Version::DEFAULT`].
pub fn mysqld(version: Version) -> PathBuf {
    match env::var_os("KINGBUS_MYSQLD") {
        Some(path) if version == Version::DEFAULT => PathBuf::from(path),
        _ => {
            let package = version.package();
            tools::require(&package).join(format!("servers/{package}/bin/mysqld"))
        }
    }
}

/// Returns a client tool of the default version.
pub fn mysql_tool(name: &str) -> PathBuf {
    mysql_tool_of(Versions::DEFAULT.source(), name)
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
    tools::require("browser");
    env::var_os("KINGBUS_BROWSER").map_or_else(|| system("chromium"), PathBuf::from)
}

/// Returns a program of the system, which may be in a directory that only root has on `PATH`.
pub(crate) fn system(name: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain([PathBuf::from("/usr/sbin")])
        .map(|directory| directory.join(name))
        .find(|program| program.exists())
        .unwrap_or_else(|| panic!("no {name} on PATH"))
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
    assert!(path.exists(), "no {}: run `ci/upgrade`", path.display());
    path
}

/// Returns the script with which `ci/arm64-test` runs the arm64 binary under QEMU.
pub fn arm64() -> PathBuf {
    let script = env::var_os("KINGBUS_ARM64_BIN");
    script.expect("run this test with ci/arm64-test").into()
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
