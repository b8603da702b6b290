//! The files of hosted agents. No path of the node is ever shown to a guest.
//!
//! * [`archive`]: a mounted folder as a blob.
//! * [`packages`]: a worker's packages as a blob.
//! * `store`: a node's directory of unpacked mounts and scratch space, with its budgets.
//! * `quota`: the bound on what one instance writes.
//! * `instance`: the directories of one deployment, and of each of its instances.

pub mod archive;
mod instance;
pub mod packages;
mod quota;
mod store;

pub use instance::AgentFiles;
pub(crate) use instance::{InstanceFiles, PACKAGES_PATH, SOURCE_PATH};
pub(crate) use quota::{Growth, SharedQuota};
pub use store::{FileError, FileStore, Unpacked};
