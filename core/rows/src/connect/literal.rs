//! Maps a column to the type of its Kafka Connect field, as Debezium does.

use kingbus_schema::charset::Charset;

use crate::Decimals;
use crate::table_map::{Column, Kind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Literal {
    Boolean,
    Int16,
    Int32,
    Int64,
    Float,
    Double,
    String,
    Bytes,
    /// An array of floats.
    Vector,
    /// A struct of `x`, `y`, `wkb` and `srid`.
    Point,
    /// A struct of `wkb` and `srid`.
    Geometry,
}

impl Literal {
    pub fn of(column: &Column) -> Literal {
        match column.kind {
            Kind::Int(len) => match len + u8::from(column.unsigned) {
                ..=2 => Literal::Int16,
                3..=4 => Literal::Int32,
                _ => Literal::Int64,
            },
            Kind::Decimal(_) => match column.decimals {
                Decimals::String => Literal::String,
                Decimals::Precise => Literal::Bytes,
                Decimals::Double => Literal::Double,
            },
            Kind::Float => Literal::Float,
            Kind::Double => Literal::Double,
            Kind::Year | Kind::Date => Literal::Int32,
            Kind::Time(_) | Kind::OldTime(_) | Kind::DateTime(_) | Kind::OldDateTime(_) => {
                Literal::Int64
            }
            Kind::Bit(1) => Literal::Boolean,
            Kind::Bit(_) => Literal::Bytes,
            Kind::Char(_) if column.encoding.is_shown_as_text() => Literal::String,
            Kind::Text(_) | Kind::Char(_) if column.charset == Charset::Binary => Literal::Bytes,
            Kind::Text(_)
            | Kind::Char(_)
            | Kind::Timestamp(_)
            | Kind::OldTimestamp(_)
            | Kind::Enum(_)
            | Kind::Set(_)
            | Kind::Json(_)
            | Kind::Null => Literal::String,
            Kind::Geometry(_) if column.is_point() => Literal::Point,
            Kind::Geometry(_) => Literal::Geometry,
            Kind::Vector(_) => Literal::Vector,
        }
    }
}
