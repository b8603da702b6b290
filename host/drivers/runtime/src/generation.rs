//! This node's cluster generation, shared between its subsystems.

use std::sync::{Arc, OnceLock};

use quorate_types::Generation;

/// Whether both generations are known and differ. A joining node may not know its own yet.
pub(crate) fn differ(one: Option<Generation>, other: Option<Generation>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

/// The data directory's generation, unset until a joining node learns it. Clones share the value.
#[derive(Clone, Debug, Default)]
pub struct LocalGeneration(Arc<OnceLock<Generation>>);

impl From<Option<Generation>> for LocalGeneration {
    fn from(generation: Option<Generation>) -> Self {
        Self(Arc::new(generation.map_or_else(OnceLock::new, OnceLock::from)))
    }
}

impl LocalGeneration {
    /// Returns the generation, if known.
    pub fn get(&self) -> Option<Generation> {
        self.0.get().copied()
    }

    /// Whether a peer's generation and this node's are both known and differ.
    pub fn is_foreign(&self, theirs: Option<Generation>) -> bool {
        differ(self.get(), theirs)
    }

    pub(crate) fn learn(&self, generation: Generation) {
        self.0.get_or_init(|| generation);
    }
}
