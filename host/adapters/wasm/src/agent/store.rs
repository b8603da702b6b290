//! The data in an instance's store, and the types that its guest sees.

pub(super) mod arguments;
pub(super) mod bindings;
pub(super) mod resources;
pub(super) mod state;
