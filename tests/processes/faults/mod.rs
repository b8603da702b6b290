//! Wrong clocks, cut links, failing disks and killed nodes.

pub(crate) mod clocks;
mod cut_links;
pub(crate) mod disks;
mod kills;
mod sessions;
