//! Decodes geometry values, which MySQL stores as a four-byte SRID followed by little-endian WKB.

use kingbus_base::reader::Reader;

use crate::text::{put_base64, put_name, put_number, put_real};

/// Maximum nesting of collections.
const DEPTH_MAX: u32 = 64;

/// Geometry types by WKB code, starting at 1.
const KINDS: [&str; 7] = [
    "POINT",
    "LINESTRING",
    "POLYGON",
    "MULTIPOINT",
    "MULTILINESTRING",
    "MULTIPOLYGON",
    "GEOMETRYCOLLECTION",
];

/// Appends `{"wkb":..,"srid":..}`, with `x` and `y` for a POINT column.
pub(crate) fn put_parts(out: &mut Vec<u8>, bytes: &[u8], is_point: bool) -> Option<()> {
    let mut r = Reader::new(bytes);
    let srid = r.u32()?;
    out.extend_from_slice(b"{\"wkb\":");
    put_base64(out, r.rest());
    match srid {
        0 => out.extend_from_slice(b",\"srid\":null"),
        _ => put_number(out, "srid", srid.into()),
    }
    if is_point {
        r.bytes(5)?;
        for name in ["x", "y"] {
            put_name(out, name);
            put_real(out, f64::from_bits(r.u64()?));
        }
    }
    out.push(b'}');
    Some(())
}

/// Appends a WKT string such as `"LINESTRING (0 0, 1 1)"`.
pub(crate) fn put_well_known_text(out: &mut Vec<u8>, bytes: &[u8]) -> Option<()> {
    out.push(b'"');
    shape(out, &mut Reader::new(bytes.get(4..)?), true, DEPTH_MAX)?;
    out.push(b'"');
    Some(())
}

fn shape(out: &mut Vec<u8>, r: &mut Reader<'_>, is_named: bool, depth: u32) -> Option<()> {
    let depth = depth.checked_sub(1)?;
    r.u8().filter(|order| *order == 1)?;
    let kind = r.u32()?;
    let name = KINDS.get((kind as usize).checked_sub(1)?)?;
    if is_named {
        out.extend_from_slice(name.as_bytes());
        out.push(b' ');
    }
    let count = if kind == 1 { 1 } else { r.u32()? };
    list(out, count, &mut |out| match kind {
        1 | 2 => point(out, r),
        3 => list(out, r.u32()?, &mut |out| point(out, r)),
        _ => shape(out, r, kind == 7, depth),
    })
}

fn list(
    out: &mut Vec<u8>,
    count: u32,
    put: &mut dyn FnMut(&mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    for nth in 0..count {
        out.extend_from_slice(if nth == 0 { b"(" } else { b", " });
        put(out)?;
    }
    out.extend_from_slice(if count == 0 { b"EMPTY" } else { b")" });
    Some(())
}

fn point(out: &mut Vec<u8>, r: &mut Reader<'_>) -> Option<()> {
    put_real(out, f64::from_bits(r.u64()?));
    out.push(b' ');
    put_real(out, f64::from_bits(r.u64()?));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(kind: u32, parts: &[&[u8]]) -> Vec<u8> {
        let count = (parts.len() as u32).to_le_bytes();
        let count = if kind == 1 { &[][..] } else { &count };
        [&[1], &kind.to_le_bytes()[..], count, &parts.concat()].concat()
    }

    #[test]
    fn geometries_are_rendered_as_text_and_by_their_parts() {
        let place = [1.5f64, -2.5].map(f64::to_le_bytes).concat();
        let (point, line) = (of(1, &[&place]), of(2, &[&place, &place]));
        let stored = |shape: &[u8]| [&4326u32.to_le_bytes(), shape].concat();
        for (shape, text) in [
            (of(3, &[&line[5..]]), "POLYGON ((1.5 -2.5, 1.5 -2.5))"),
            (
                of(4, &[&point, &point]),
                "MULTIPOINT ((1.5 -2.5), (1.5 -2.5))",
            ),
            (
                of(7, &[&point, &of(7, &[])]),
                "GEOMETRYCOLLECTION (POINT (1.5 -2.5), GEOMETRYCOLLECTION EMPTY)",
            ),
        ] {
            let mut out = Vec::new();
            put_well_known_text(&mut out, &stored(&shape)).expect(text);
            assert_eq!(String::from_utf8_lossy(&out), format!("{text:?}"));
        }
        let mut out = Vec::new();
        put_parts(&mut out, &stored(&point), true).expect("a point");
        assert!(out.ends_with(br#""srid":4326,"x":1.5,"y":-2.5}"#));
    }
}
