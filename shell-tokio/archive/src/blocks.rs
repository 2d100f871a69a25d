//! Compresses a file as blocks, each an independent zstd frame. A seek table in zstd's seekable
//! format follows them. It is a skippable frame, so `zstd -d` restores the file.

use std::io;

/// Uncompressed block size. It is small in the simulator, whose files are short.
pub const BLOCK_BYTES: usize = if cfg!(feature = "simulated") {
    4 << 10
} else {
    1 << 20
};

/// Maximum block size accepted when reading, compressed or not.
pub const BLOCK_BYTES_MAX: usize = 8 << 20;

/// Higher levels gain little on binlog and are much slower.
const LEVEL: i32 = 1;

const SKIPPABLE_MAGIC: u32 = 0x184D_2A5E;
const TABLE_MAGIC: u32 = 0x8F92_EAB1;
/// The footer holds the block count, flags and magic number.
const FOOTER_LEN: usize = 9;

/// Compresses one block.
pub fn pack(block: &[u8]) -> io::Result<Vec<u8>> {
    let mut packer = zstd::bulk::Compressor::new(LEVEL)?;
    packer.include_checksum(true)?;
    packer.compress(block)
}

/// Returns the length of the compressed block at the start of `bytes`, or `None` if it is
/// incomplete.
pub fn packed_len(bytes: &[u8]) -> Option<usize> {
    zstd::zstd_safe::find_frame_compressed_size(bytes).ok()
}

/// Decompresses one block. Returns `None` if it is corrupt.
pub fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    let len = zstd::zstd_safe::get_frame_content_size(packed).ok()??;
    let block = zstd::bulk::decompress(packed, BLOCK_BYTES_MAX.min(len as usize));
    block.ok().filter(|block| !block.is_empty())
}

/// The seek table: each block's compressed and uncompressed length.
#[derive(Debug, Default)]
pub struct Table(Vec<(u32, u32)>);

impl Table {
    pub fn add(&mut self, packed: usize, block: usize) {
        let len = |len| u32::try_from(len).expect("a block is small");
        self.0.push((len(packed), len(block)));
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn encode(&self) -> Vec<u8> {
        let len = u32::try_from(8 * self.0.len() + FOOTER_LEN).expect("a file has few blocks");
        let mut out = [SKIPPABLE_MAGIC, len].map(u32::to_le_bytes).concat();
        for (packed, block) in &self.0 {
            out.extend([packed.to_le_bytes(), block.to_le_bytes()].concat());
        }
        out.extend((self.0.len() as u32).to_le_bytes());
        // The table has no checksums, because the frames have their own.
        out.push(0);
        out.extend(TABLE_MAGIC.to_le_bytes());
        out
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn file_is_read_from_its_beginning_and_each_block_by_itself() {
        let blocks = [vec![1; 5000], vec![2; 3000], (0..=255).collect()];
        let (mut table, mut packed) = (Table::default(), Vec::new());
        for block in &blocks {
            let one = pack(block).expect("packed");
            table.add(one.len(), block.len());
            packed.extend(one);
        }
        packed.extend(table.encode());
        let all = zstd::decode_all(&packed[..]).expect("unpacked");
        assert_eq!(all, blocks.concat());

        // Parse as the format specifies: the footer first, then the table before it.
        let number = |at: usize| {
            u32::from_le_bytes(packed[at..at + 4].try_into().expect("four bytes")) as usize
        };
        let end = packed.len();
        assert_eq!(number(end - 4), TABLE_MAGIC as usize);
        let count = number(end - FOOTER_LEN);
        let table = end - FOOTER_LEN - 8 * count;
        assert_eq!(number(table - 8), SKIPPABLE_MAGIC as usize);
        assert_eq!(number(table - 4), end - table);
        let from = number(table);
        let (len, block_len) = (number(table + 8), number(table + 12));
        let mut second = Vec::new();
        let mut one = zstd::Decoder::new(&packed[from..from + len]).expect("a frame");
        one.read_to_end(&mut second).expect("unpacked");
        assert_eq!((second.len(), &second), (block_len, &blocks[1]));
    }
}
