//! Computes CRC-32C, the checksum of bodies in the Raft log and between nodes.

use std::sync::LazyLock;

use crc_fast::CrcParams;

/// From this length on, carry-less multiplication can beat the CRC instruction, which some CPUs
/// issue only once every three cycles.
const LONG_BYTES_MIN: usize = 1 << 10;

/// Whether the CRC instruction is faster for long bodies too. That holds on CPUs with 32-byte
/// carry-less multiplication, which issue one CRC instruction per cycle (AMD since Zen 3, Intel
/// since Alder Lake). The library multiplies more than 16 bytes at once only with AVX-512, and is
/// faster then.
static INSTRUCTION: LazyLock<bool> = LazyLock::new(|| {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("vpclmulqdq") && !is_x86_feature_detected!("avx512vl");
    #[cfg(not(target_arch = "x86_64"))]
    false
});

/// CRC-32/ISCSI in <https://reveng.sourceforge.io/crc-catalogue/all.htm>. The library's built-in
/// algorithm of that name would also use the CRC instruction.
static MULTIPLIED: LazyLock<CrcParams> = LazyLock::new(|| {
    let (init, xorout) = (u32::MAX.into(), u32::MAX.into());
    CrcParams::new("CRC-32C", 32, 0x1edc_6f41, init, true, xorout, 0xe306_9283)
});

/// Returns the CRC-32C of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// Extends `crc` with `bytes`.
#[inline]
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
        /// A log may be read on a different CPU than the one that wrote it.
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
