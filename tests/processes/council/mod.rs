//! The BFT council on real nodes.

mod byzantine;
pub(crate) mod decisions;
