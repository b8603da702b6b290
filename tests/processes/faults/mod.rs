//! Wrong clocks, cut links, failing disks and killed nodes.

pub(crate) mod clocks;
mod cut_links;
mod disks;
mod kills;
mod sessions;
