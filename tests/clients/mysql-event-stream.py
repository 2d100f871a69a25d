"""Rows as mysql-event-stream (Python over a library in C++) reads them. See README.md for the arguments."""

import asyncio
import json
import sys

from mysql_event_stream import CdcStream


async def read(port: int, how: str, place: str, end: int) -> None:
    begin = open(place).read().strip() if how != "now" else ""
    settings = {}
    if how == "gtid":
        settings = {"start_gtid": begin}
    elif how == "position":
        file, position = begin.rsplit(":", 1)
        settings = {"start_binlog_file": file, "start_binlog_position": int(position)}
    stream = CdcStream(
        host="127.0.0.1",
        port=port,
        user="repl",
        password="repl",
        server_id=4002,
        allow_public_key_retrieval=True,
        max_reconnect_attempts=0,
        **settings,
    )
    async with stream:
        async for event in stream:
            row = {"table": event.table, "before": event.before, "after": event.after}
            print(json.dumps(row, default=str))
            if how == "position":
                begin = f"{event.position.file}:{event.position.offset}"
            if event.table == "stops" and event.after["id"] == end:
                break
    # Kept for the next start, as an application would.
    if how != "now":
        with open(place, "w") as file:
            file.write(stream.current_gtid if how == "gtid" else begin)


asyncio.run(read(int(sys.argv[1]), sys.argv[2], sys.argv[3], int(sys.argv[4])))
