//! This node's cluster generation, shared between its subsystems.

use std::sync::{Arc, OnceLock};

use quorate_types::Era;

/// Whether both generations are known and differ. A joining node may not know its own yet.
pub(crate) fn are_apart(one: Option<Era>, other: Option<Era>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// The data directory's generation, unset until a joining node learns it. Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct OwnEra(Arc<OnceLock<Era>>);

impl From<Option<Era>> for OwnEra {
    fn from(era: Option<Era>) -> Self {
        Self(Arc::new(era.map_or_else(OnceLock::new, OnceLock::from)))
    }
}

impl OwnEra {
    /// Returns the generation, if known.
    pub fn get(&self) -> Option<Era> {
        self.0.get().copied()
    }

    /// Whether a peer's generation and this node's are both known and differ.
    pub fn is_apart(&self, theirs: Option<Era>) -> bool {
        are_apart(self.get(), theirs)
    }

    /// Sets the generation if it is still unknown.
    pub(crate) fn learn(&self, era: Era) {
        self.0.get_or_init(|| era);
    }
}
