//! CRC-32C, the checksum of bodies in the log and between nodes.

use std::sync::LazyLock;

use crc_fast::CrcParams;

/// From so many bytes on multiplication without carry can be faster than the processor's instruction for this
/// checksum: some begin only one of those in three cycles.
const LONG_BYTES_MIN: usize = 1 << 10;

/// Whether the instruction is faster for long bodies too: on processors that multiply 32 bytes at once and
/// begin one such instruction in each cycle (AMD since Zen 3, Intel since Alder Lake). The library multiplies
/// more than 16 at once only with AVX-512, and is faster then.
static INSTRUCTION: LazyLock<bool> = LazyLock::new(|| {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("vpclmulqdq") && !is_x86_feature_detected!("avx512vl");
    #[cfg(not(target_arch = "x86_64"))]
    false
});

/// CRC-32/ISCSI in <https://reveng.sourceforge.io/crc-catalogue/all.htm>. The library's own algorithm of that
/// name takes the instruction too.
static MULTIPLIED: LazyLock<CrcParams> = LazyLock::new(|| {
    let (init, xorout) = (u32::MAX.into(), u32::MAX.into());
    CrcParams::new("CRC-32C", 32, 0x1edc_6f41, init, true, xorout, 0xe306_9283)
});

/// The CRC-32C of `bytes`.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// The CRC-32C of `bytes` behind others, which have this one.
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    if bytes.len() < LONG_BYTES_MIN || *INSTRUCTION {
        return crc32c::crc32c_append(crc, bytes);
    }
    multiplied_append(crc, bytes)
}

fn multiplied_append(crc: u32, bytes: &[u8]) -> u32 {
    let goes_on = CrcParams {
        init_algorithm: u64::from(!crc),
        ..*MULTIPLIED
    };
    crc_fast::checksum_with_params(goes_on, bytes) as u32
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// A log outlives the processor that wrote it.
        #[test]
        fn both_ways_give_the_same(
            bytes in proptest::collection::vec(any::<u8>(), 0..5 * LONG_BYTES_MIN),
            from in 0..64_usize,
            cut in 0..5 * LONG_BYTES_MIN,
        ) {
            let bytes = &bytes[from.min(bytes.len())..];
            prop_assert_eq!(multiplied_append(0, bytes), crc32c::crc32c(bytes));
            let (first, rest) = bytes.split_at(cut.min(bytes.len()));
            prop_assert_eq!(multiplied_append(crc32c::crc32c(first), rest), crc32c::crc32c(bytes));
        }
    }
}
