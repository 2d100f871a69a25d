//! Runs the queries of the core's [`Forecast`].

use anyhow::{Result, bail};
use kingbus_base::text::printable;
use kingbus_sql_client::Reply;
use kingbus_undo::{Forecast, Plan};

use super::apply::PACKET_BYTES;
use super::server::Server;
use super::spool::Spool;

/// Returns the lines for the summary.
pub(super) fn run(plan: &Plan, spool: &mut Spool, server: &mut Server) -> Result<String> {
    let mut forecast = Forecast::new(plan);
    while let Some(line) = spool.pop()? {
        forecast.take(line);
        if forecast.output().text.len() >= PACKET_BYTES {
            flush(&mut forecast, server)?;
        }
    }
    flush(&mut forecast, server)?;
    Ok(forecast.summary())
}

fn flush(forecast: &mut Forecast<'_>, server: &mut Server) -> Result<()> {
    let output = std::mem::take(forecast.output());
    for (sql, statements) in output.packets(PACKET_BYTES) {
        for reply in server.execute_all(sql, statements.len())? {
            match reply {
                Reply::Done => {}
                Reply::Rows { rows, .. } => {
                    rows.iter().flatten().for_each(|row| forecast.found(row))
                }
                Reply::Error { code, message } => {
                    bail!(
                        "Cannot count conflicts: error {code}: {}",
                        printable(&message)
                    )
                }
            }
        }
    }
    // A long snapshot would hold back the server's purge.
    server.execute("ROLLBACK").map(drop)
}
