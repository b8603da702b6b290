//! The key of the store's tree. A lookup compares some thirty keys, and a short path that lies in
//! the tree's node costs no cache miss of its own.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;

/// The longest path that fits a key of 32 bytes, beside its length and the variant's tag.
const INLINE_BYTES: usize = 30;

/// A path, ordered by its bytes like a string.
#[derive(Debug)]
pub(super) enum Key {
    Inline(u8, [u8; INLINE_BYTES]),
    Shared(Arc<str>),
}

impl Key {
    pub(super) fn new(path: &Arc<str>) -> Self {
        let mut bytes = [0; INLINE_BYTES];
        match (u8::try_from(path.len()), bytes.get_mut(..path.len())) {
            (Ok(length), Some(used)) => {
                used.copy_from_slice(path.as_bytes());
                Self::Inline(length, bytes)
            }
            _too_long => Self::Shared(Arc::clone(path)),
        }
    }

    fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Self::Shared(path) => path.as_bytes(),
        }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_length_order_like_their_paths() {
        let repeated = [0, 1, INLINE_BYTES, INLINE_BYTES + 1, 300].map(|count| "a".repeat(count));
        let others = ["a\0", "b", "é"].map(str::to_owned);
        let paths: Vec<Arc<str>> = repeated.into_iter().chain(others).map(Arc::from).collect();
        for one in &paths {
            assert_eq!(Key::new(one).as_bytes(), one.as_bytes());
            for other in &paths {
                assert_eq!(Key::new(one).cmp(&Key::new(other)), one.cmp(other));
            }
        }
    }
}
