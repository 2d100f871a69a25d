//! Writes the file of `kingbus restore --export-tables`.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_base::text::printable;
use kingbus_restore::export::{Export, ExportedTable, TableExport};
use kingbus_source::{Reply, RowReader};

use super::job::Access;
use crate::servers::connections::Connection;
use crate::terminal::output_file::OutputFile;

/// A server sends no larger row.
const ROW_BYTES_MAX: usize = 1 << 30;

const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// Then write these tables to a file that loads on the source. With shop.orders=orders_old, the file
    /// creates shop.orders_old
    #[arg(long, value_name = "DB.TABLE[=NEW_NAME],...", requires = "output")]
    export_tables: Vec<String>,
    /// That file. It must not exist
    #[arg(long, value_name = "FILE", requires = "export_tables")]
    output: Option<PathBuf>,
}

pub(super) struct ExportFile {
    tables: Vec<ExportedTable>,
    file: OutputFile,
}

impl ExportArgs {
    /// Fails now, and not after hours, if the file cannot be written.
    pub(super) fn create(&self) -> Result<Option<ExportFile>> {
        let Some(path) = &self.output else {
            return Ok(None);
        };
        let tables =
            ExportedTable::parse_list(&self.export_tables.join(",")).context("--export-tables")?;
        let file = OutputFile::create(path)?;
        Ok(Some(ExportFile { tables, file }))
    }
}

impl ExportFile {
    /// Returns a message, and the number of rows.
    pub(super) fn write(self, access: &Access) -> Result<(String, u64)> {
        let mut connection = access.connect()?;
        let mut export = access.session_on(&mut connection, |mut server| {
            Ok(Export::plan(&mut server, &self.tables)?)
        })?;
        let mut out = self.file;
        out.write_all(export.start.as_bytes())?;
        for table in &mut export.tables {
            copy_rows(&mut connection, table, &mut out)?;
        }
        out.write_all(export.end.as_bytes())?;
        let shown = out.path().display().to_string();
        out.finish()?;
        let counts = self.tables.iter().zip(&export.tables);
        let counts = Vec::from_iter(
            counts.map(|(name, table)| format!("{name} with {} row(s)", table.rows)),
        );
        let merge = if self.tables.iter().any(|table| table.new_name.is_some()) {
            " Then copy the missing rows into the original tables, with INSERT ... SELECT."
        } else {
            ""
        };
        let message = format!(
            "Wrote {shown}, which creates {}. Load it on the source with the mysql client.{merge}",
            printable(&counts.join(", "))
        );
        Ok((message, export.tables.iter().map(|table| table.rows).sum()))
    }
}

fn copy_rows(
    connection: &mut Connection,
    table: &mut TableExport,
    out: &mut OutputFile,
) -> Result<()> {
    connection.send(&kingbus_sql_client::query(&table.select))?;
    let (mut reader, mut text) = (RowReader::new(ROW_BYTES_MAX), String::new());
    loop {
        connection.receive(TIMEOUT)?;
        let mut result = Ok(());
        let end = reader.take(&mut connection.client().input, &mut |row| {
            if result.is_ok() {
                result = table.put_row(row, &mut text);
            }
        })?;
        result?;
        match &end {
            Some(Reply::Error { code, message }) => {
                bail!("Reading the rows failed with error {code}: {message}")
            }
            Some(Reply::Done | Reply::Rows { .. }) => table.end_statement(&mut text),
            None => {}
        }
        out.write_all(text.as_bytes())?;
        text.clear();
        if end.is_some() {
            return Ok(());
        }
    }
}
