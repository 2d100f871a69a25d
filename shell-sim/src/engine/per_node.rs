//! A table with a value for each node of a stream.

use std::ops::{Index, IndexMut};

/// Values by node index. Indexes are sparse, because a node that rejoins gets a much higher ID.
#[derive(Debug)]
pub struct PerNode<T> {
    /// Sorted by index.
    entries: Vec<(usize, T)>,
    initial: fn() -> T,
    /// What the nodes without an entry read.
    missing: T,
}

impl<T> PerNode<T> {
    /// Creates a table in which every node starts with the value that `initial` returns.
    pub fn new(initial: fn() -> T) -> PerNode<T> {
        PerNode {
            entries: Vec::new(),
            initial,
            missing: initial(),
        }
    }

    /// Returns the nodes that have been written to, without borrowing the table.
    pub fn indexes(&self) -> std::vec::IntoIter<usize> {
        Vec::from_iter(self.iter().map(|(node, _)| node)).into_iter()
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &T)> + Clone {
        self.entries.iter().map(|(node, value)| (*node, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &T> + Clone {
        self.entries.iter().map(|(_, value)| value)
    }

    fn position(&self, node: usize) -> Result<usize, usize> {
        match self.entries.get(node) {
            Some((index, _)) if *index == node => Ok(node),
            Some(_) | None => self
                .entries
                .binary_search_by_key(&node, |(index, _)| *index),
        }
    }
}

impl<T: Default> Default for PerNode<T> {
    fn default() -> PerNode<T> {
        PerNode::new(T::default)
    }
}

impl<T> Index<usize> for PerNode<T> {
    type Output = T;

    fn index(&self, node: usize) -> &T {
        self.position(node)
            .map_or(&self.missing, |at| &self.entries[at].1)
    }
}

impl<T> IndexMut<usize> for PerNode<T> {
    fn index_mut(&mut self, node: usize) -> &mut T {
        let at = self.position(node).unwrap_or_else(|at| {
            self.entries.insert(at, (node, (self.initial)()));
            at
        });
        &mut self.entries[at].1
    }
}
