//! Converts a column's description in `information_schema` to the column of a table map.

use kingbus_rows::table_map::consistency::geometry_type;
use kingbus_rows::table_map::{Column, Kind};
use kingbus_rows::value::decimal::Shape;
use kingbus_schema::charset::Charset;
use kingbus_schema::{Encoding, string_literals};

const IS_NULLABLE_AT: usize = 6;

/// Parses a column as `information_schema` describes it.
pub(crate) fn described_column(row: &[String]) -> Option<Column> {
    let [name, data_type, column_type, charset, _collation, ..] = row else {
        return None;
    };
    let mut sizes = column_type
        .split(['(', ',', ')'])
        .skip(1)
        .map(|size| size.parse().unwrap_or(0));
    let (size, scale) = (sizes.next().unwrap_or(0), sizes.next().unwrap_or(0));
    let geometry_type = geometry_type(&data_type.replace("geometrycollection", "geomcollection"));
    let (encoding, len) = Encoding::of_type(data_type).unwrap_or((Encoding::Plain, 0));
    let kind = match data_type.as_str() {
        _ if encoding.is_shown_as_text() => Kind::Char(len),
        "tinyint" => Kind::Int(1),
        "smallint" => Kind::Int(2),
        "mediumint" => Kind::Int(3),
        "int" => Kind::Int(4),
        "bigint" => Kind::Int(8),
        "float" => Kind::Float,
        "double" => Kind::Double,
        "decimal" => Kind::Decimal(Shape {
            precision: size,
            scale,
        }),
        "year" => Kind::Year,
        "date" => Kind::Date,
        "time" => Kind::Time(size),
        "datetime" => Kind::DateTime(size),
        "timestamp" => Kind::Timestamp(size),
        "bit" => Kind::Bit(size),
        "enum" => Kind::Enum(2),
        "set" => Kind::Set(8),
        "json" => Kind::Json(4),
        "vector" => Kind::Vector(4),
        "binary" => Kind::Char(size.into()),
        other
            if ["char", "binary", "text", "blob"]
                .iter()
                .any(|end| other.ends_with(end)) =>
        {
            Kind::Text(4)
        }
        _ => geometry_type.map(|_| Kind::Geometry(4))?,
    };
    Some(Column {
        unsigned: column_type.contains(" unsigned"),
        nullable: row.get(IS_NULLABLE_AT).is_none_or(|text| text != "NO"),
        encoding,
        geometry_type,
        charset: Charset::named(if charset.is_empty() {
            "binary"
        } else {
            charset
        }),
        values: string_literals(column_type).map(Some).collect(),
        ..Column::new(kind, name.clone())
    })
}
