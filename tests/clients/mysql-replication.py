"""Rows as mysql-replication (Python, `pymysqlreplication`) reads them. See README.md for the arguments."""

import json
import sys

from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import GtidEvent, XidEvent
from pymysqlreplication.gtid import Gtid, GtidSet
from pymysqlreplication.row_event import DeleteRowsEvent, UpdateRowsEvent, WriteRowsEvent

port, how, place, end = int(sys.argv[1]), sys.argv[2], sys.argv[3], int(sys.argv[4])
begin = open(place).read().strip() if how != "now" else ""
settings = {}
if how == "gtid":
    settings = {"auto_position": begin}
elif how == "position":
    file, position = begin.rsplit(":", 1)
    settings = {"log_file": file, "log_pos": int(position)}

stream = BinLogStreamReader(
    connection_settings={"host": "127.0.0.1", "port": port, "user": "repl", "passwd": "repl"},
    server_id=4001,
    blocking=True,
    # Otherwise it begins at the head of the file.
    resume_stream=True,
    only_events=[GtidEvent, XidEvent, DeleteRowsEvent, UpdateRowsEvent, WriteRowsEvent],
    **settings,
)
executed = GtidSet(begin if how == "gtid" else "")
ended = False
for event in stream:
    if isinstance(event, GtidEvent):
        executed.merge_gtid(Gtid(event.gtid))
    elif isinstance(event, XidEvent):
        if ended:
            break
    else:
        for row in event.rows:
            deleted = isinstance(event, DeleteRowsEvent)
            before = row["values"] if deleted else row.get("before_values")
            after = None if deleted else row.get("after_values", row.get("values"))
            # As text: the keys of JSON documents come as bytes.
            print(json.dumps({"table": event.table, "before": repr(before), "after": repr(after)}))
            ended = ended or (event.table == "stops" and after["id"] == end)
# Kept for the next start, as an application would.
if how != "now":
    with open(place, "w") as file:
        file.write(str(executed) if how == "gtid" else f"{stream.log_file}:{stream.log_pos}")
stream.close()
