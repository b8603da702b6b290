//! Infrastructure shared by all routes: state, middleware, errors and request parsing.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod answer;
pub(crate) mod audit;
pub(crate) mod blob_reader;
pub(crate) mod body;
pub(crate) mod broadcasts;
pub(crate) mod connection;
pub(crate) mod cors;
pub(crate) mod error;
pub(crate) mod headers;
pub(crate) mod id_generator;
pub(crate) mod idempotency;
pub(crate) mod input;
pub(crate) mod metrics;
pub(crate) mod middleware;
pub(crate) mod operation;
pub(crate) mod options;
pub(crate) mod outbox;
pub(crate) mod ownership;
pub(crate) mod params;
pub(crate) mod preconditions;
pub(crate) mod request_id;
pub(crate) mod response_body;
pub(crate) mod response_budget;
pub(crate) mod route;
pub(crate) mod schema_shapes;
pub(crate) mod sequence;
pub(crate) mod spans;
pub(crate) mod sse;
pub(crate) mod state;
pub(crate) mod subscription;
pub(crate) mod wire;

pub(crate) use error::{ApiError, ApiResult};
pub(crate) use input::{Input, only};
pub(crate) use state::{Api, Closing, DEADLINE_MS_DEFAULT, Shared};
