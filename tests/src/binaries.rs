//! Locates the binaries that the tests run.

use std::env;
use std::path::{Path, PathBuf};

use crate::scratch::cache;

/// Returns the `mysqld` to use: `$KINGBUS_MYSQLD`, or the one that `ci/servers` installed in the
/// cache.
pub fn mysqld() -> PathBuf {
    let path = match env::var_os("KINGBUS_MYSQLD") {
        Some(path) => PathBuf::from(path),
        None => cache().join("servers/mysql-9.7/bin/mysqld"),
    };
    assert!(
        path.exists(),
        "no mysqld at {}: run `ci/servers mysql-9.7 {}`, or set KINGBUS_MYSQLD to one of version 9.7",
        path.display(),
        cache().join("servers").display(),
    );
    path
}

/// Returns a tool that belongs to [`mysqld`]. It is searched for next to it, in the `bin` next to
/// its `sbin`, and on `PATH`.
pub fn mysql_tool(name: &str) -> PathBuf {
    let mysqld = mysqld();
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

/// Returns the `kingbus` binary of a released version, which `ci/released` installed in the cache.
pub fn released(commit: &str) -> PathBuf {
    let directory = cache().join("released");
    let path = directory.join(format!("kingbus-{commit}"));
    assert!(
        path.exists(),
        "no {}: run `ci/released {}`",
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
        .unwrap_or_else(|| {
            panic!(
                "no {name} near {}: run `cargo build --profile gate --workspace`",
                this.display()
            )
        })
}
