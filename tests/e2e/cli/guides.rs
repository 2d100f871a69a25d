//! Runs the commands of the quick start, the failover guide and point-in-time recovery as they are printed,
//! one after another. Only ports and host names are replaced.

use std::process::Command;
use std::{env, fs};

use kingbus_harness::mysqld::Version;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{binaries, ports};

const QUICK_START: &str = include_str!("../../../docs/getting-started/quick-start.md");
const FAILOVER: &str = include_str!("../../../docs/guides/failover.md");
const POINT_IN_TIME: &str = include_str!("../../../docs/guides/point-in-time.md");

/// What the reader does between the guides: a backup, a server that holds it, and the mistake.
const MISTAKE: &str = r#"
mysqld --defaults-file="$PWD/mysql.cnf" --datadir="$PWD/restored" --initialize-insecure
mysqld --defaults-file="$PWD/mysql.cnf" --datadir="$PWD/restored" --server-id=9 --port=3336 2> restored.log &
until grep -q 'ready for conn' restored.log; do sleep 1; done
mysqldump --host=127.0.0.1 --port=3326 --user=root --single-transaction --set-gtid-purged=ON \
  --databases shop > backup.sql
mysql --host=127.0.0.1 --port=3336 --user=root < backup.sql
mysql --host=127.0.0.1 --port=3326 --user=root shop -e "INSERT INTO orders (item) VALUES ('milk'); DROP \
    TABLE orders"
until kingbus find --text 'DROP TABLE orders;'; do sleep 1; done
export KINGBUS_MYSQL_PASSWORD=
"#;

const RESULT: &str = r#"
mysql --host=127.0.0.1 --port=3336 --user=root -Ne "SELECT GROUP_CONCAT(item) FROM shop.orders"
"#;

#[test]
fn slow_commands_run_as_printed() {
    let steps = [
        "1. Start a source",
        "2. Start kingbus",
        "3. Connect",
        "4. Write",
    ];
    let mut script = "set -ex; trap 'kill -KILL $(jobs -p)' EXIT\n".to_owned();
    script.extend(steps.map(|heading| commands(QUICK_START, heading)));
    script += &commands(FAILOVER, "Setup");
    script += &commands(FAILOVER, "Switchover");
    script += MISTAKE;
    script += &commands(POINT_IN_TIME, "From your own backup");
    script += RESULT;
    let admin = format!("kingbus init --admin-listen 127.0.0.1:{}", ports::free());
    let script = script
        .replace(" db2", " 127.0.0.1:3326")
        .replace(" db9", " 127.0.0.1:3336");
    // The placeholders keep one replacement from matching a part of another.
    let printed = ["3307", "3316", "3326", "3336"];
    let script = printed.iter().fold(script, |script, port| {
        script.replace(port, &format!("<{port}>"))
    });
    let script = printed.iter().fold(script, |script, port| {
        script.replace(&format!("<{port}>"), &ports::free().to_string())
    });

    let scratch = Scratch::new("guides");
    fs::write(
        scratch.path().join("script"),
        script.replace("kingbus init", &admin),
    )
    .expect("a file");
    let directories = [binaries::mysqld(Version::V8_4), binaries::kingbus()];
    let directories = directories
        .iter()
        .filter_map(|program| program.parent().map(ToOwned::to_owned));
    let path = env::join_paths(
        directories.chain(env::split_paths(&env::var_os("PATH").unwrap_or_default())),
    );
    let mut bash = Command::new("timeout");
    bash.args(["300", "bash", "script"])
        .current_dir(scratch.path());
    let output = bash
        .env("PATH", path.expect("a path"))
        .output()
        .expect("bash runs");
    let [out, errors] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert!(
        output.status.success() && out.ends_with("tea,milk\n"),
        "{out}\n{errors}"
    );
}

/// Returns the code blocks under a heading as shell commands, without the sample output.
fn commands(page: &str, heading: &str) -> String {
    let (_, section) = page
        .split_once(&format!("\n## {heading}"))
        .expect("the heading");
    let section = section.split("\n##").next().unwrap_or(section);
    let command = |block: &str| {
        let (language, text) = block.split_once('\n').expect("a block");
        let port = match text.split_whitespace().take(4).collect::<Vec<_>>()[..] {
            ["node", ..] => return String::new(),
            _ if language != "sql" => return text.to_owned(),
            ["--", "On", "the", "source"] => 3316,
            ["--", "On", "each", "candidate"] => 3326,
            _ => panic!("the block does not say where it runs: {text}"),
        };
        // A reader takes longer than this, in which time the statements replicate.
        format!("mysql --host=127.0.0.1 --port={port} --user=root <<'SQL'\n{text}\nSQL\nsleep 2\n")
    };
    section
        .split("```")
        .skip(1)
        .step_by(2)
        .map(command)
        .collect()
}
