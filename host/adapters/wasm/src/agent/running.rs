//! Admits and links a component, and runs work on its instances.

pub(super) mod host;
pub(super) mod instance;
pub(super) mod output;
pub(super) mod program;
pub(super) mod shape;
