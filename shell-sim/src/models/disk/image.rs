//! Stores the contents of a simulated file.

use bytes::Bytes;

/// The contents of a file, kept in the pieces in which they were written. Clones and reads share
/// the pieces.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    /// The pieces with their start offsets, in ascending order. Gaps read as zeros.
    pieces: Vec<(u64, Bytes)>,
    end: u64,
}

impl Image {
    /// Returns the offset after the highest byte ever written.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Extends the image to at least `end`.
    pub(super) fn reach(&mut self, end: u64) {
        self.end = self.end.max(end);
    }

    /// Writes a piece at offset `at`, overwriting existing bytes.
    pub(super) fn put(&mut self, at: u64, piece: Bytes) {
        let end = at + piece.len() as u64;
        self.reach(end);
        let under = self.touched(at, end);
        let (mut before, mut after) = (None, None);
        if let [(from, first), ..] = &self.pieces[under.clone()]
            && *from < at
        {
            before = Some((*from, first.slice(..(at - from) as usize)));
        }
        if let [.., (from, last)] = &self.pieces[under.clone()]
            && from + last.len() as u64 > end
        {
            after = Some((end, last.slice((end - from) as usize..)));
        }
        let piece = (!piece.is_empty()).then_some((at, piece));
        self.pieces
            .splice(under, before.into_iter().chain(piece).chain(after));
    }

    /// Copies the range `from..to` from `other`, skipping its gaps.
    pub(super) fn put_from(&mut self, other: &Image, from: u64, to: u64) {
        for (at, piece) in &other.pieces[other.touched(from, to)] {
            let (first, last) = (from.max(*at), to.min(at + piece.len() as u64));
            self.put(
                first,
                piece.slice((first - at) as usize..(last - at) as usize),
            );
        }
    }

    /// Reads `len` bytes, or fewer at the end of the image.
    pub(super) fn get(&self, from: u64, len: u64) -> Bytes {
        let to = from.saturating_add(len).min(self.end);
        if to <= from {
            return Bytes::new();
        }
        let touched = &self.pieces[self.touched(from, to)];
        if let [(at, piece)] = touched
            && *at <= from
            && to <= at + piece.len() as u64
        {
            return piece.slice((from - at) as usize..(to - at) as usize);
        }
        let mut bytes = Vec::with_capacity((to - from) as usize);
        for (at, piece) in touched {
            let (first, last) = (from.max(*at), to.min(at + piece.len() as u64));
            bytes.resize((first - from) as usize, 0);
            bytes.extend_from_slice(&piece[(first - at) as usize..(last - at) as usize]);
        }
        bytes.resize((to - from) as usize, 0);
        bytes.into()
    }

    /// Returns the indexes of the pieces that overlap `from..to`.
    fn touched(&self, from: u64, to: u64) -> std::ops::Range<usize> {
        let is_before = |(at, piece): &(u64, Bytes)| at + piece.len() as u64 <= from;
        let first = self.pieces.partition_point(is_before);
        let count = self.pieces[first..].partition_point(|(at, _)| *at < to);
        first..first + count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    /// Compares an image with a flat byte vector.
    #[test]
    fn pieces_read_as_the_bytes_that_were_written_last() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed, "image", 0);
            let (mut image, mut plain) = (Image::default(), Vec::new());
            let mut other = Image::default();
            for n in 1..=40 {
                let (at, len) = (rng.below(300), rng.below(100));
                let (from, to) = (at as usize, (at + len) as usize);
                plain.resize(plain.len().max(to), 0);
                if rng.chance(250_000) {
                    image.put_from(&other, at, at + len);
                    image.reach(at + len);
                    let theirs = other.get(at, len);
                    let written = plain[from..].iter_mut().zip(theirs);
                    written
                        .filter(|(_, new)| *new != 0)
                        .for_each(|(byte, new)| *byte = new);
                } else {
                    let piece = Bytes::from(vec![n; len as usize]);
                    plain[from..to].copy_from_slice(&piece);
                    image.put(at, piece.clone());
                    other.put(at / 2, piece);
                }
                assert_eq!(image.end(), plain.len() as u64);
                assert_eq!(image.get(0, u64::MAX), plain);
                let (at, len) = (rng.below(400), rng.below(100));
                let to = plain.len().min((at + len) as usize);
                assert_eq!(image.get(at, len), plain[to.min(at as usize)..to]);
            }
        }
    }
}
