//! This node's cluster generation, shared between its subsystems.

use std::sync::{Arc, OnceLock};

use quorate_types::Era;

/// Whether both generations are known and differ. A joining node may not know its own yet.
pub(crate) fn differ(one: Option<Era>, other: Option<Era>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// The data directory's generation, unset until a joining node learns it. Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct LocalGeneration(Arc<OnceLock<Era>>);

impl From<Option<Era>> for LocalGeneration {
    fn from(generation: Option<Era>) -> Self {
        Self(Arc::new(generation.map_or_else(OnceLock::new, OnceLock::from)))
    }
}

impl LocalGeneration {
    /// Returns the generation, if known.
    pub fn get(&self) -> Option<Era> {
        self.0.get().copied()
    }

    /// Whether a peer's generation and this node's are both known and differ.
    pub fn is_foreign(&self, theirs: Option<Era>) -> bool {
        differ(self.get(), theirs)
    }

    /// Sets the generation if it is still unknown.
    pub(crate) fn learn(&self, generation: Era) {
        self.0.get_or_init(|| generation);
    }
}
