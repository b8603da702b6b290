//! State that is not replicated, inside indexes that replicas compare.

/// A value that only breaks ties for the leader. It may differ between replicas, so it compares equal.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Hint<T>(pub(crate) T);

impl<T> PartialEq for Hint<T> {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl<T> Eq for Hint<T> {}
