//! Removes query attributes from COM_STMT_EXECUTE, because MySQL before 8.0.23 does not have them.

use kingbus_base::reader::Reader;

/// `PARAMETER_COUNT_AVAILABLE`.
const HAS_COUNT: u8 = 0x08;

/// Returns `None` if the command is malformed. The attributes' values stay at the end, where the server
/// ignores them.
pub(crate) fn without_attributes(payload: &[u8], parameters: usize) -> Option<Vec<u8>> {
    let mut r = Reader::new(payload);
    // The command, the statement ID, flags and the iteration count.
    let mut out = r.bytes(10)?.to_vec();
    out[5] &= !HAS_COUNT;
    if parameters == 0 {
        return Some(out);
    }
    let count = usize::try_from(r.lenenc()?)
        .ok()
        .filter(|count| *count >= parameters)?;
    out.extend(&r.bytes(count.div_ceil(8))?[..parameters.div_ceil(8)]);
    let has_types = r.u8()?;
    out.push(has_types);
    for nth in (0..count).take_while(|_| has_types != 0) {
        let (kind, _name) = (r.bytes(2)?, r.lenenc_bytes()?);
        if nth < parameters {
            out.extend(kind);
        }
    }
    out.extend(r.rest());
    Some(out)
}

#[test]
fn names_and_attribute_types_are_removed() {
    let with = b"\x17\x01\0\0\0\x09\x01\0\0\0\x02\0\x01\x01\0\0\xfe\0\x01a\x07\x01v";
    let without = b"\x17\x01\0\0\0\x01\x01\0\0\0\0\x01\x01\0\x07\x01v";
    assert_eq!(without_attributes(with, 1).unwrap(), without);
    assert_eq!(without_attributes(with, 3), None);
}
