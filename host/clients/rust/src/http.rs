//! The HTTP transport under the client's methods: failover, responses, event streams and TLS.

pub(crate) mod connector;
pub(crate) mod draining;
pub(crate) mod leader;
pub(crate) mod merge;
pub(crate) mod reconnect;
pub(crate) mod response;
pub(crate) mod retry;
pub(crate) mod sse;
pub(crate) mod tls;
pub(crate) mod trace;
mod upload;
