//! Names the ordered collections whose clones share their contents. A change of one clone copies only a path
//! of the tree, so its cost does not grow with the collection. They are serialized like those of `std`.

pub type SharedMap<K, V> = rpds::RedBlackTreeMapSync<K, V>;

pub type SharedSet<T> = rpds::RedBlackTreeSetSync<T>;

/// Removes the entries that do not pass.
pub fn retain<K: Ord, V>(map: &mut SharedMap<K, V>, mut passes: impl FnMut(&K, &V) -> bool) {
    for (key, value) in &map.clone() {
        if !passes(key, value) {
            map.remove_mut(key);
        }
    }
}
