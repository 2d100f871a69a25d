"""Installs the schema of Apache Airflow 2.0, or upgrades it and changes rows after each DDL statement.

Usage: airflow_history.py PORT install|upgrade. tests/e2e/sinks/application.rs keeps a copy of the database.
"""

import os
import sys
from datetime import datetime, timedelta
from typing import Any

import pymysql  # type: ignore[import-untyped]
from alembic import command
from pymysql.constants import CLIENT  # type: ignore[import-untyped]
from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.orm import close_all_sessions

REVISION_2_0 = "e959f08ac86c"
# Parents come first. Each gets a row for every run, for as long as it exists.
TABLES = [
    "dag",
    "dag_tag",
    "dag_run",
    "task_instance",
    "task_fail",
    "task_reschedule",
    "rendered_task_instance_fields",
    "xcom",
    "sla_miss",
    "serialized_dag",
    "variable",
    "log",
]
RUNS_KEPT = 30
COLUMNS = """
SELECT column_name, data_type, is_nullable = 'NO' AND column_default IS NULL
FROM information_schema.columns WHERE table_schema = 'airflow' AND table_name = %s
"""
CASCADES = """
SELECT table_name FROM information_schema.referential_constraints
WHERE constraint_schema = 'airflow' AND delete_rule = 'CASCADE' AND referenced_table_name IN %s
"""


class Scheduler:
    """Writes what a scheduler would, in whatever columns the tables have at the moment."""

    def __init__(self, port: int) -> None:
        self.connection = pymysql.connect(host="127.0.0.1", port=port, user="root", database="airflow")
        self.cursor = self.connection.cursor()

    def after_statement(self, statement: str, **_: object) -> None:
        # DDL commits, so the migration holds no locks now.
        if statement.split()[0].upper() in ("ALTER", "CREATE", "DROP", "RENAME"):
            # Some migrations leave a session open, whose locks would block a later one.
            close_all_sessions()
            self.schedule()

    def schedule(self) -> None:
        tables = {table: self.query(COLUMNS, table) for table in TABLES}
        tables = {table: columns for table, columns in tables.items() if columns}
        run = self.query("SELECT COALESCE(MAX(id), 0) + 1 FROM log")[0][0]
        for table, columns in tables.items():
            self.insert(table, columns, run)
        self.query("UPDATE task_instance SET state = 'success' WHERE dag_id = %s", f"dag_{run - 2}")
        # While a table is being replaced, its copy would keep the rows of a deleted run.
        if run % 2 == 0 and len(tables) == len(TABLES):
            self.delete(tables, run - RUNS_KEPT)
        self.connection.commit()

    def insert(self, table: str, columns: list[Any], run: int) -> None:
        known = {"id": run, "dag_run_id": run, "dag_id": f"dag_{run}", "run_id": f"run_{run}", "task_id": "load"}
        known |= {"map_index": -1, "state": "running", "pool": "default_pool", "key": f"Größe {run}"}
        row = {}
        for name, kind, is_required in columns:
            if name in known:
                row[name] = known[name]
            elif kind in ("datetime", "timestamp"):
                row[name] = datetime(2020, 1, 1) + timedelta(hours=run)
            elif is_required:
                row[name] = "1"
        names = ", ".join(f"`{name}`" for name in row)
        self.query(f"INSERT INTO {table} ({names}) VALUES %s", tuple(row.values()))

    def delete(self, tables: dict[str, list[Any]], run: int) -> None:
        cascading = {table for (table,) in self.query(CASCADES, TABLES)}
        for table, columns in reversed(tables.items()):
            if table not in cascading and any(name == "dag_id" for name, *_ in columns):
                self.query(f"DELETE FROM {table} WHERE dag_id = %s", f"dag_{run}")

    def query(self, statement: str, *values: object) -> list[Any]:
        self.cursor.execute(statement, values)
        return list(self.cursor.fetchall())


def main(port: int, action: str) -> None:
    # Airflow reads its configuration when it is imported.
    os.environ["AIRFLOW__CORE__LOAD_EXAMPLES"] = "False"
    url = f"mysql+pymysql://root@127.0.0.1:{port}/airflow?client_flag={CLIENT.MULTI_STATEMENTS}"
    os.environ["AIRFLOW__DATABASE__SQL_ALCHEMY_CONN"] = url
    from airflow.utils.db import _get_alembic_config

    scheduler = Scheduler(port)
    if action == "install":
        command.upgrade(_get_alembic_config(), REVISION_2_0)
        for _ in range(RUNS_KEPT):
            scheduler.schedule()
    else:
        event.listen(Engine, "after_cursor_execute", scheduler.after_statement, named=True)
        command.upgrade(_get_alembic_config(), "heads")


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
