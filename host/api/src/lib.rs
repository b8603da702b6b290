//! The HTTP API: `/v1` in JSON, with server-sent events and `problem+json` errors, over any
//! [`NodeService`](quorate_types::NodeService). This crate validates and translates requests, and
//! decides nothing about tasks, agents or policies. `routes` has the endpoints, `server` the rest.
//!
//! A request is checked, in order, against the host allow-list (which blocks DNS rebinding), the
//! bearer token (compared by digest in constant time; `/healthz` and `/readyz` need none) and its
//! declared size. Bodies have size and time limits. Connections, streams and blob bytes in flight
//! are bounded.
//!
//! `/v1` is not stable yet, as `GET /v1` states.

#![forbid(unsafe_code)]

mod routes;
mod serve;
mod server;

pub use serve::{ServeError, serve};
pub use server::options::{ApiOptions, Secret};
pub use server::params::unknown;
