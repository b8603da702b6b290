//! The BFT council on real nodes.

mod backups;
mod byzantine;
pub(crate) mod decisions;
