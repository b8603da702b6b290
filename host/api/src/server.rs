//! Infrastructure shared by all routes: state, middleware, errors and request parsing.

pub(crate) mod body;
pub(crate) mod error;
pub(crate) mod id_generator;
pub(crate) mod metrics;
pub(crate) mod middleware;
pub(crate) mod options;
pub(crate) mod outbox;
pub(crate) mod params;
pub(crate) mod request_id;
pub(crate) mod sse;
pub(crate) mod state;

pub(crate) use body::json_body;
pub(crate) use error::{ApiError, ApiResult};
pub(crate) use params::{Params, Segment};
pub(crate) use state::{Api, Closing, Context, DEADLINE_MS_DEFAULT, Shared, fetch};
