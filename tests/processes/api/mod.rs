//! The HTTP API as a whole, and bad input to it and to the binary.

mod audit;
mod bad_input;
mod caps;
mod metrics_tokens;
mod names;
mod oidc;
mod revocation;
mod routes;
mod sessions;
#[cfg(target_os = "linux")]
mod stalled_readers;
mod tickets;
mod workflows;
