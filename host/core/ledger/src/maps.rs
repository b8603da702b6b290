//! Operations on persistent maps that several indexes need.

use std::sync::Arc;

use imbl::OrdMap;

/// Decrements a count, and removes it at 0.
pub(crate) fn count_down<K: Ord + Clone>(counts: &mut OrdMap<K, u64>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        Some(_) | None => _ = counts.remove(key),
    }
}

/// Like `entry().or_default()`, but allocates a key only for a new entry.
pub(crate) fn slot<'a, V: Clone + Default>(
    map: &'a mut OrdMap<Arc<str>, V>,
    key: &str,
) -> &'a mut V {
    if !map.contains_key(key) {
        map.insert(key.into(), V::default());
    }
    map.get_mut(key).unwrap_or_else(|| unreachable!("the entry was just inserted"))
}
