//! Reads row events with mysql_async (Rust). See ../README.md for the arguments.

use std::error::Error;
use std::{env, fs};

use futures_util::StreamExt;
use mysql_async::binlog::EventType;
use mysql_async::binlog::events::EventData;
use mysql_async::binlog::row::BinlogRow;
use mysql_async::prelude::Queryable;
use mysql_async::{BinlogStreamRequest, Conn, OptsBuilder, Row, Sid};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [port, how, place, end] = &arguments[..] else {
        return Err("PORT HOW PLACE END".into());
    };
    let options = OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(port.parse()?)
        .user(Some("repl"))
        .pass(Some("repl"));
    let mut conn = Conn::new(options).await?;
    let begin = if how == "now" {
        let status: Option<Row> = conn.query_first("SHOW BINARY LOG STATUS").await?;
        let status = status.ok_or("no binlog")?;
        let (file, at): (Option<String>, Option<u64>) = (status.get(0), status.get(1));
        format!("{}:{}", file.ok_or("no file")?, at.ok_or("no position")?)
    } else {
        fs::read_to_string(place)?.trim().to_owned()
    };
    let (first, at) = begin.split_once(':').ok_or("a place has a colon")?;
    let request = BinlogStreamRequest::new(4005);
    let request = if how == "gtid" {
        request
            .with_gtid()
            .with_gtid_set([begin.parse::<Sid<'_>>()?])
    } else {
        request
            .with_filename(first.as_bytes())
            .with_pos(at.parse()?)
    };

    let mut stream = conn.get_binlog_stream(request).await?;
    let (mut file, mut last_gno, mut ended) = (first.to_owned(), 0, false);
    while let Some(event) = stream.next().await {
        let event = event?;
        match event.read_data()? {
            Some(EventData::RotateEvent(rotate)) => file = rotate.name().into_owned(),
            Some(EventData::GtidEvent(gtid)) => last_gno = gtid.gno(),
            Some(EventData::RowsEvent(rows)) => {
                let table = stream
                    .get_tme(rows.table_id())
                    .ok_or("rows without a table")?;
                for row in rows.rows(table) {
                    let (before, after) = row?;
                    ended |= table.table_name() == "stops" && value(&after, 0) == *end;
                    println!(
                        "{{\"table\": {:?}, \"before\": {:?}, \"after\": {:?}}}",
                        table.table_name(),
                        format!("{before:?}"),
                        format!("{after:?}"),
                    );
                }
            }
            _ => {}
        }
        if ended && event.header().event_type()? == EventType::XID_EVENT {
            // Save the position for the next start, as an application would.
            let position = format!("{file}:{}", event.header().log_pos());
            let executed = format!("{first}:1-{last_gno}");
            fs::write(place, if how == "gtid" { executed } else { position })?;
            return Ok(stream.close().await?);
        }
    }
    Err("the stream ended".into())
}

/// Returns a numeric column of a row as text.
fn value(row: &Option<BinlogRow>, column: usize) -> String {
    let value = row.as_ref().and_then(|row| row.as_ref(column));
    format!("{value:?}")
        .chars()
        .filter(char::is_ascii_digit)
        .collect()
}
