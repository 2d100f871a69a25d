//! Names a column in one table, or in all.

use std::fmt;
use std::str::FromStr;

use kingbus_base::invalid::InvalidValue;
use kingbus_schema::{Name, fold_case};

/// `COLUMN`, `TABLE.COLUMN` or `DATABASE.TABLE.COLUMN`.
#[derive(Clone, Debug)]
pub struct ColumnName(String);

impl ColumnName {
    pub(super) fn matches(&self, (database, table): &Name, column: &str) -> bool {
        let wanted = fold_case(&self.0);
        let names = [
            column.to_owned(),
            format!("{table}.{column}"),
            format!("{database}.{table}.{column}"),
        ];
        names.iter().any(|name| fold_case(name) == wanted)
    }
}

impl FromStr for ColumnName {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<ColumnName, InvalidValue> {
        match text.trim().replace('`', "") {
            name if name.is_empty() => Err(InvalidValue::new(
                "expected COLUMN, TABLE.COLUMN or DATABASE.TABLE.COLUMN",
            )),
            name => Ok(ColumnName(name)),
        }
    }
}

impl fmt::Display for ColumnName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
