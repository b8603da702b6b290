//! The HTTP API: `/v1` in JSON, with server-sent events and `problem+json` errors, over any
//! [`NodeService`](quorate_types::NodeService). This crate validates and translates requests, and
//! decides nothing about tasks, agents or policies. `routes` has the endpoints, `server` the rest.
//!
//! A request is checked, in order, against the host allow-list (which blocks DNS rebinding), its
//! bearer token, and its row of the route table, which starts with the role. `/healthz` and
//! `/readyz` need no token and accept any host. Bodies have size and time limits. Connections,
//! streams and uploads in flight are bounded, and new work passes admission control. Responses
//! share one budget of memory, and a client that stops reading is given up.
//!
//! The OpenAPI document is derived from the route table and the handlers' types.

#![forbid(unsafe_code)]

mod local;
mod routes;
mod serve;
mod server;
mod ui;

pub use local::{Local, local};
pub use serve::{ServeError, Startup, Tls, TlsError, serve, serve_starting};
pub use server::audit::{AUDIT_TARGET, INTENT_TARGET};
pub use server::options::{ApiOptions, Secret};
pub use server::params::unknown;
