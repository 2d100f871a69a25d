//! Writes the file of `kingbus restore --export-tables`.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_base::text::printable;
use kingbus_mysql::InexactColumn;
use kingbus_restore::export::{Export, ExportedTable, TableExport};
use kingbus_source::{Reply, RowReader};

use super::job::{Access, Job};
use crate::servers::connections::Connection;
use crate::terminal::output_file::OutputFile;
use crate::terminal::warning::{Warning, warn};

/// A server sends no larger row.
const ROW_BYTES_MAX: usize = 1 << 30;

const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// Then write these tables to a file that loads on the source. With shop.orders=orders_old, the file
    /// creates shop.orders_old. 'shop.*' is all tables of a database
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

/// What a file has.
pub(super) struct Exported {
    pub(super) message: String,
    pub(super) rows: u64,
    /// A table with a `FLOAT` column.
    pub(super) float_table: Option<String>,
    /// What it should have, and does not.
    pub(super) problems: Vec<String>,
    /// Whether it has a column that a dump can change.
    pub(super) may_be_inexact: bool,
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
    /// Shows a misspelled name before the restore. It only warns, since the history omits hidden tables.
    pub(super) fn check_names(&self, job: &Job<'_>) {
        let Ok(known) = job.expected_tables() else {
            return;
        };
        for table in self.tables.iter().filter(|table| !table.is_among(&known)) {
            let name = ExportedTable {
                new_name: None,
                ..table.clone()
            }
            .to_string();
            warn(Warning::Advice(format!(
                "the schema history has no {} at the target. Check --export-tables.",
                printable(&name)
            )));
        }
    }

    pub(super) fn write(self, access: &Access) -> Result<Exported> {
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
        let counts = export
            .tables
            .iter()
            .map(|one| format!("{} with {} row(s)", one.table, one.rows));
        let counts = Vec::from_iter(counts);
        let merge = if self.tables.iter().any(|table| table.new_name.is_some()) {
            " Then merge the copies into the original tables, as docs/guides/point-in-time.md shows."
        } else {
            ""
        };
        let message = format!(
            "Wrote {shown}, which creates {}. Load it on the source with the mysql client.{merge}",
            printable(&counts.join(", "))
        );
        let float_table = export.tables.iter().find(|table| table.has_floats);
        let problem = (!export.incomplete_databases.is_empty()).then(|| {
            format!(
                "The file does not have the views, routines and events of {}. Recreate them from SHOW \
                 CREATE on the restored server.",
                printable(&export.incomplete_databases.join(", "))
            )
        });
        let inexact = (!export.inexact_columns.is_empty()).then(|| {
            format!(
                "The file changes {}, because SQL text cannot hold those values. Keep the restored server \
                 until you have checked them.",
                InexactColumn::list(&export.inexact_columns)
            )
        });
        Ok(Exported {
            message,
            rows: export.tables.iter().map(|table| table.rows).sum(),
            float_table: float_table.map(|one| printable(&one.table.to_string()).into_owned()),
            problems: problem.into_iter().chain(inexact).collect(),
            may_be_inexact: export.tables.iter().any(|table| table.may_be_inexact),
        })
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
