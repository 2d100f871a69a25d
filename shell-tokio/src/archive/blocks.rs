//! Blocks of a file, each a frame of zstd that can be read by itself. Behind them is a table of them, in
//! zstd's seekable format: a frame that readers skip, so `zstd -d` gives the file.

use std::io;

/// A block before it is compressed. The simulator's files are short.
pub(super) const BLOCK_BYTES: usize = if cfg!(feature = "simulated") {
    4 << 10
} else {
    1 << 20
};

/// Longest block that is read, compressed or not.
pub(super) const BLOCK_BYTES_MAX: usize = 8 << 20;

/// Higher levels win little with binlog, and take long.
const LEVEL: i32 = 1;

const SKIPPABLE_MAGIC: u32 = 0x184D_2A5E;
const TABLE_MAGIC: u32 = 0x8F92_EAB1;
/// Number of blocks, flags, and magic.
const FOOTER_LEN: usize = 9;

/// One block.
pub(super) fn pack(block: &[u8]) -> io::Result<Vec<u8>> {
    let mut packer = zstd::bulk::Compressor::new(LEVEL)?;
    packer.include_checksum(true)?;
    packer.compress(block)
}

/// The length of the compressed block that these bytes begin with. None: not all of it is here.
pub(super) fn packed_len(bytes: &[u8]) -> Option<usize> {
    zstd::zstd_safe::find_frame_compressed_size(bytes).ok()
}

/// None: it is damaged.
pub(super) fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    let len = zstd::zstd_safe::get_frame_content_size(packed).ok()??;
    let block = zstd::bulk::decompress(packed, BLOCK_BYTES_MAX.min(len as usize));
    block.ok().filter(|block| !block.is_empty())
}

/// How long each block is, compressed and as it was.
#[derive(Debug, Default)]
pub(super) struct Table(Vec<(u32, u32)>);

impl Table {
    pub(super) fn add(&mut self, packed: usize, block: usize) {
        let len = |len| u32::try_from(len).expect("a block is small");
        self.0.push((len(packed), len(block)));
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let len = u32::try_from(8 * self.0.len() + FOOTER_LEN).expect("a file has few blocks");
        let mut out = [SKIPPABLE_MAGIC, len].map(u32::to_le_bytes).concat();
        for (packed, block) in &self.0 {
            out.extend([packed.to_le_bytes(), block.to_le_bytes()].concat());
        }
        out.extend((self.0.len() as u32).to_le_bytes());
        // No checksums in the table: the frames have theirs.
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

        // As the format says: the footer first, then the table before it.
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
