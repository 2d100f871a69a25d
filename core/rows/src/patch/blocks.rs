//! Stores a sequence in blocks, so that an insertion or removal moves at most one block. With a
//! single vector, many partial updates of one large JSON document would take quadratic time.

/// About the square root of the number of JSON values that fit into the largest event.
const BLOCK_LEN: usize = if cfg!(test) { 2 } else { 2_048 };

#[derive(Debug)]
pub(crate) struct Blocks<T> {
    /// None is empty, or has more than twice [`BLOCK_LEN`] items.
    blocks: Vec<Vec<T>>,
}

impl<T> Blocks<T> {
    /// Collects `len` items, unless one of them is None.
    pub(crate) fn from_fn(len: usize, mut next: impl FnMut() -> Option<T>) -> Option<Blocks<T>> {
        let mut blocks = Vec::with_capacity(len.div_ceil(BLOCK_LEN));
        for start in (0..len).step_by(BLOCK_LEN) {
            let len = BLOCK_LEN.min(len - start);
            let mut block = Vec::with_capacity(len);
            for _ in 0..len {
                block.push(next()?);
            }
            blocks.push(block);
        }
        Some(Blocks { blocks })
    }

    pub(crate) fn len(&self) -> usize {
        self.blocks.iter().map(Vec::len).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.blocks.iter().flatten()
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        let (block, at) = self.locate(index)?;
        Some(&mut self.blocks[block][at])
    }

    /// Like [`slice::partition_point`].
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let started = self.blocks.partition_point(|block| is_before(&block[0]));
        self.blocks[..started]
            .split_last()
            .map_or(0, |(last, whole)| {
                whole.iter().map(Vec::len).sum::<usize>() + last.partition_point(is_before)
            })
    }

    /// Inserts an item, at the end if `index` is out of bounds.
    pub(crate) fn insert(&mut self, index: usize, item: T) {
        let Some(last) = self.blocks.last() else {
            self.blocks = vec![vec![item]];
            return;
        };
        let (block, at) = self
            .locate(index)
            .unwrap_or((self.blocks.len() - 1, last.len()));
        self.blocks[block].insert(at, item);
        if self.blocks[block].len() == 2 * BLOCK_LEN {
            let second_half = self.blocks[block].split_off(BLOCK_LEN);
            self.blocks.insert(block + 1, second_half);
        }
    }

    pub(crate) fn remove(&mut self, index: usize) -> Option<T> {
        let (block, at) = self.locate(index)?;
        let item = self.blocks[block].remove(at);
        if self.blocks[block].is_empty() {
            self.blocks.remove(block);
        }
        Some(item)
    }

    fn locate(&self, mut index: usize) -> Option<(usize, usize)> {
        for (number, block) in self.blocks.iter().enumerate() {
            if index < block.len() {
                return Some((number, index));
            }
            index -= block.len();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn blocks_behave_like_a_vector(len in 0..9_u8, toggled in prop::collection::vec(0..20_u8, 0..80)) {
            let (mut model, mut items): (Vec<u8>, _) = ((0..len).collect(), 0..);
            let mut blocks = Blocks::from_fn(model.len(), || items.next()).expect("enough items");
            for item in toggled {
                let at = blocks.partition_point(|other| *other < item);
                prop_assert_eq!(blocks.get_mut(at), model.get_mut(at));
                match model.binary_search(&item) {
                    Ok(found) => prop_assert_eq!(blocks.remove(at), Some(model.remove(found))),
                    Err(missing) => {
                        blocks.insert(at, item);
                        model.insert(missing, item);
                    }
                }
                prop_assert!(blocks.iter().eq(&model) && blocks.len() == model.len());
                prop_assert!(blocks.blocks.iter().all(|block| block.len() < 2 * BLOCK_LEN));
            }
        }
    }
}
