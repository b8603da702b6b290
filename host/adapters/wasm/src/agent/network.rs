//! Outgoing TCP and HTTP through Quorate's own interfaces. WASI has its own in `wasi`.

pub(super) mod http_calls;
pub(super) mod tcp;
pub(super) mod tcp_calls;
