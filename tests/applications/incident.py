"""Finds and repairs a mistake as the guides say, using only what kingbus prints."""

import re
import shlex
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from applications import Applications, WordPress
from servers import USER, Failure, Server, attempt, output_of, record, run, wait_for_node, wait_for_toolkit


class Incident:
    """Starts just before a mistake. `verify` compares all tables with what they would be without it."""

    def __init__(self, applications: Applications, spare: Server) -> None:
        self.applications = applications
        self.source = applications.source
        self.spare = spare
        self.login = ["--host", self.source.address, "--user", USER]
        self.expected = {database: self.source.checksums(database) for database in ("wordpress", "wagtail")}
        self.since = self.now()
        self.repair = "nothing"

    def now(self) -> str:
        return self.source.sql("SELECT DATE_FORMAT(UTC_TIMESTAMP(6), '%Y-%m-%dT%H:%i:%s.%fZ')")

    def sql(self, statements: str) -> None:
        record(f"mysql> {statements}")
        self.source.sql(f"USE wordpress; {statements}")

    @contextmanager
    def control(self) -> Iterator[WordPress]:
        """Yields a copy of the blog for the legitimate writes alone. The repair must match it."""
        self.source.copy("wordpress", to="control")
        try:
            with self.applications.wordpress("control") as site:
                yield site
            self.expected["wordpress"] = self.source.checksums("control")
        finally:
            self.source.sql("DROP DATABASE control")
        self.since = self.now()

    def differences(self) -> list[str]:
        tables = set[str]()
        for database, expected in self.expected.items():
            actual = self.source.checksums(database)
            tables |= {f"{database}.{table}" for table, _ in expected.items() ^ actual.items()}
        return sorted(tables)

    def verify(self) -> None:
        if tables := self.differences():
            raise Failure(f"CHECKSUM TABLE differs after {self.repair}: {', '.join(tables)}")

    def notice(self) -> None:
        """Checks that there is damage, and that both Percona tools have written since the incident began."""
        if not self.differences():
            raise Failure("the mistake changed nothing")
        wait_for_toolkit(self.source)
        wait_for_node(self.source)

    def by_time(self) -> list[str]:
        self.notice()
        until = self.now()
        return ["kingbus", "undo", "--since", self.since, "--until", until]

    def by_connection(self, connection: str) -> list[str]:
        self.notice()
        top = run("kingbus", "top", "--since", self.since)
        return shlex.split(extract(rf"(kingbus undo --connection {connection} .*)", top))

    def by_largest_transaction(self) -> list[str]:
        self.notice()
        top = run("kingbus", "top", "--since", self.since)
        return ["kingbus", "undo", extract(r"Largest transactions:\n\S+ +(\S+)", top)]

    def by_statement(self, text: str) -> list[str]:
        self.notice()
        found = run("kingbus", "find", "--text", text)
        return ["kingbus", "undo", extract(r"([0-9a-f-]{36}:\d+)", found)]

    def attempt_apply(self, undo: list[str]) -> subprocess.CompletedProcess[str]:
        return attempt(*undo, "--apply", "--yes", *self.login)

    def apply(self, undo: list[str]) -> None:
        output_of(self.attempt_apply(undo))
        self.repair = "the first command"

    def run_script(self, undo: list[str]) -> None:
        self.source.sql(run(*undo))
        self.repair = "the first command's script"

    def expect_conflicts(self, undo: list[str], count: int) -> None:
        result = attempt(*undo, "--apply", "--dry-run", *self.login)
        if int(extract(r"Conflicts: (\d+) of", output_of(result) + result.stderr)) != count:
            raise Failure(f"expected {count} conflict(s):\n{result.stderr}")

    def refusal(self, undo: list[str]) -> str:
        before = self.source.checksums("wordpress")
        result = self.attempt_apply(undo)
        if result.returncode == 0 or self.source.checksums("wordpress") != before:
            raise Failure(f"expected a refusal that changes nothing:\n{result.stdout}{result.stderr}")
        return result.stderr

    def apply_with_printed_ignore(self, undo: list[str]) -> None:
        obstacles = extract(r"add --ignore ([a-z,-]+)", self.refusal(undo))
        self.apply([*undo, "--ignore", obstacles])
        self.repair = f"the printed --ignore {obstacles}"

    def load_printed_restore(self, undo: list[str]) -> None:
        printed = shlex.split(extract(r"(kingbus restore --host .*)", self.refusal(undo)))
        placeholders = {"HOST": self.spare.address, "USER": USER}
        file = Path(printed[printed.index("--output") + 1])
        file.unlink(missing_ok=True)
        with self.spare.started_empty():
            run(*(placeholders.get(word, word) for word in printed))
        self.source.sql(file.read_text())
        self.repair = "the printed restore"


Mistake = Callable[[Incident], None]


def extract(pattern: str, output: str) -> str:
    match = re.search(pattern, output)
    if not match:
        raise Failure(f"no match for {pattern} in:\n{output}")
    return match[1]
