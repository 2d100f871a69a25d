"""Runs commands, MySQL servers, the kingbus node and Percona Toolkit, all in the working directory."""

import os
import shlex
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

USER = "dba"
PASSWORD = "dba"
HOST = "127.0.0.1"
TIMEOUT_SECONDS = 300


class Failure(Exception):
    """A command or a check has failed."""


def attempt(*command: str, stdin: str = "", is_logged: bool = True) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if is_logged:
        record(f"$ {shlex.join(command)}\n{result.stdout[:4000]}{result.stderr}[exit {result.returncode}]")
    return result


def run(*command: str, stdin: str = "", is_logged: bool = True) -> str:
    return output_of(attempt(*command, stdin=stdin, is_logged=is_logged))


def output_of(result: subprocess.CompletedProcess[str]) -> str:
    if result.returncode != 0:
        raise Failure(f"{shlex.join(result.args)} exited with {result.returncode}:\n{result.stderr}")
    return result.stdout


def record(text: str) -> None:
    with open("transcript.log", "a") as transcript:
        print(text, file=transcript)


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting until {what}")
        time.sleep(0.2)


@contextmanager
def background(name: str, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    with open(f"{name}.log", "a") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


class Server:
    def __init__(self, name: str, port: int) -> None:
        self.name = name
        self.port = port
        self.address = f"{HOST}:{port}"
        self.login = ["--user=root", f"--socket={Path(name).absolute()}.sock"]

    @contextmanager
    def started_empty(self) -> Iterator[None]:
        mysqld = ["mysqld", "--no-defaults", "--innodb-buffer-pool-size=64M", "--innodb-use-native-aio=0"]
        mysqld += ["--innodb-redo-log-capacity=16M"]
        if os.getuid() == 0:
            mysqld.append("--user=root")
        if not Path("empty").exists():
            run(*mysqld, "--initialize-insecure", f"--datadir={Path('empty').absolute()}")
            Path("empty/auto.cnf").unlink()
        data = Path(self.name).absolute()
        shutil.rmtree(data, ignore_errors=True)
        shutil.copytree("empty", data)
        mysqld += [f"--datadir={data}", f"--socket={data}.sock", f"--bind-address={HOST}", "--mysqlx=0"]
        mysqld += [f"--port={self.port}", f"--server-id={self.port}", "--gtid-mode=ON"]
        mysqld += ["--enforce-gtid-consistency=ON", "--sync-binlog=0", "--innodb-flush-log-at-trx-commit=2"]
        with background(self.name, *mysqld):
            wait_until(f"the {self.name} server is up", self.is_up)
            self.sql(
                f"SET sql_log_bin = 0; CREATE USER {USER} IDENTIFIED BY '{PASSWORD}';"
                f"GRANT ALL ON *.* TO {USER} WITH GRANT OPTION"
            )
            yield

    def is_up(self) -> bool:
        return attempt("mysql", "--no-defaults", *self.login, is_logged=False).returncode == 0

    def sql(self, statements: str) -> str:
        client = ["mysql", "--no-defaults", *self.login, "--default-character-set=utf8mb4"]
        return run(*client, "--skip-column-names", stdin=statements, is_logged=False).strip()

    def checksums(self, database: str) -> dict[str, str]:
        tables = self.sql(f"SHOW TABLES FROM {database}").split()
        rows = self.sql(f"USE {database}; CHECKSUM TABLE {', '.join(tables)}").splitlines()
        return {table: row.split()[1] for table, row in zip(tables, rows, strict=True)}

    def copy(self, database: str, to: str) -> None:
        options = ["--set-gtid-purged=OFF", "--single-transaction"]
        dump = run("mysqldump", "--no-defaults", *self.login, *options, database, is_logged=False)
        self.sql(f"CREATE DATABASE {to}; USE {to};\n{dump}")


@contextmanager
def node(source: Server, mysql_port: int, admin_port: int) -> Iterator[None]:
    """Commands find the node through kingbus.toml in the working directory."""
    source.sql(
        "CREATE USER repl IDENTIFIED BY 'repl';"
        "GRANT REPLICATION SLAVE, REPLICATION CLIENT, REFERENCES ON *.* TO repl"
    )
    Path("archive").mkdir()
    Path("kingbus.toml").write_text(f"""\
data = "{Path("node").absolute()}"
segment_mib = 8
[source]
host = "{HOST}"
port = {source.port}
user = "repl"
password = "repl"
[replicas]
listen = "{HOST}:{mysql_port}"
user = "repl"
password = "repl"
[admin]
require_token = false
listen = "{HOST}:{admin_port}"
[archive]
url = "{Path("archive").absolute()}"
upload_interval = "5s"
""")
    Path("kingbus.toml").chmod(0o600)
    with background("node", "kingbus", "serve", "--config", "kingbus.toml"):
        wait_for_node(source)
        # `kingbus backups create` refuses an archive without binlog.
        wait_until("binlog is archived", lambda: "binlog.0" in attempt("kingbus", "archive", "list").stdout)
        yield


def wait_for_node(source: Server) -> None:
    last = source.sql("SELECT CONCAT(@@server_uuid, ':', SUBSTRING_INDEX(@@global.gtid_executed, '-', -1))")
    wait_until(
        f"the node has {last}", lambda: attempt("kingbus", "find", last, is_logged=False).returncode == 0
    )


@contextmanager
def percona_toolkit(source: Server) -> Iterator[None]:
    # Without the position columns, pt-heartbeat does not run SHOW MASTER STATUS, which MySQL 8.4 has removed.
    source.sql(
        "CREATE DATABASE percona;"
        "CREATE TABLE percona.heartbeat (ts VARCHAR(26) NOT NULL, server_id INT UNSIGNED PRIMARY KEY)"
    )
    # The version check would contact Percona.
    options = ["--no-version-check", *source.login]
    heartbeat = ["pt-heartbeat", *options, "--update", "--database=percona", "--interval=0.2"]
    checksum = ["pt-table-checksum", *options, "--recursion-method=none", "--databases=wordpress,wagtail"]
    stop = threading.Event()

    def checksum_repeatedly() -> None:
        while not stop.wait(0.5):
            with background("pt-table-checksum", *checksum) as process:
                while process.poll() is None and not stop.wait(0.1):
                    pass

    thread = threading.Thread(target=checksum_repeatedly)
    with background("pt-heartbeat", *heartbeat):
        thread.start()
        try:
            wait_until("pt-table-checksum runs", lambda: "checksums" in source.sql("SHOW TABLES IN percona"))
            yield
        finally:
            stop.set()
            thread.join()


def wait_for_toolkit(source: Server) -> None:
    """Returns once both tools have written again."""
    for table in ("heartbeat", "checksums"):
        query = f"SELECT COALESCE(MAX(ts), '') FROM percona.{table}"
        before = source.sql(query)
        wait_until(f"percona.{table} is written", lambda: source.sql(query) > before)
