//! WASI for agents: streams, clocks, files, sockets and HTTP, and the drafts for configuration,
//! logging and keys.

pub(super) mod context;
pub(super) mod file_calls;
pub(super) mod standard_calls;
pub(super) mod system_calls;
