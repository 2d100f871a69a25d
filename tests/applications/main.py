"""Sets up the source, the applications and a node, and plays the mistakes. Run it with ci/applications."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from applications import Applications
from incident import Incident
from mistakes import MISTAKES
from servers import PASSWORD, USER, Failure, Server, node, percona_toolkit, record, run


def main() -> int:
    arguments = parse_arguments()
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    work = Path(tempfile.mkdtemp(prefix="kingbus-applications-"))
    keep = bool(os.environ.get("KEEP"))
    enter(work, arguments.kingbus)
    has_passed = False
    try:
        has_passed = play_all(arguments)
    except Failure as failure:
        print(f"The setup failed: {failure}")
    finally:
        if has_passed and not keep:
            shutil.rmtree(work)
        else:
            print(f"The logs and transcript.log are in {work}")
    return 0 if has_passed else 1


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="ci/applications", usage="%(prog)s [MISTAKE...]")
    for name in ("--kingbus", "--wordpress", "--wagtail"):
        parser.add_argument(name, required=True, type=lambda path: Path(path).resolve())
    parser.add_argument("--first-port", required=True, type=int)
    parser.add_argument("mistakes", nargs="*", default=list(MISTAKES))
    arguments = parser.parse_args()
    for name in arguments.mistakes:
        if name not in MISTAKES:
            parser.error(f"unknown mistake: {name}. Choose from: {', '.join(MISTAKES)}")
    return arguments


def enter(work: Path, kingbus: Path) -> None:
    """Lets the commands that kingbus prints run as they are, and only against the test's node."""
    (work / "bin").mkdir()
    (work / "bin/kingbus").symlink_to(kingbus)
    os.chdir(work)
    for name in [name for name in os.environ if name.startswith("KINGBUS_")]:
        del os.environ[name]
    os.environ["PATH"] = f"{work}/bin:{os.environ['PATH']}"
    for command in ("MYSQL", "UNDO", "RESTORE"):
        os.environ[f"KINGBUS_{command}_PASSWORD"] = PASSWORD


def play_all(arguments: argparse.Namespace) -> bool:
    port = arguments.first_port
    source = Server("source", port)
    spare = Server("spare", port + 1)
    applications = Applications(source, arguments.wordpress, arguments.wagtail)
    with source.started_empty(), node(source, mysql_port=port + 2, admin_port=port + 3):
        print("installing WordPress and Wagtail", flush=True)
        applications.install()
        with percona_toolkit(source):
            print(run("kingbus", "backups", "create", "--host", source.address, "--user", USER), end="")
            results = [play(name, Incident(applications, spare)) for name in arguments.mistakes]
    print(f"{sum(results)} of {len(results)} mistakes were repaired")
    return all(results)


def play(name: str, incident: Incident) -> bool:
    start = time.monotonic()
    record(f"\n=== {name}")
    try:
        MISTAKES[name](incident)
        incident.verify()
    except Failure as failure:
        print(f"FAILED  {name}: {failure}", flush=True)
        return False
    print(f"{time.monotonic() - start:4.0f} s  {name}: repaired by {incident.repair}", flush=True)
    return True


if __name__ == "__main__":
    sys.exit(main())
