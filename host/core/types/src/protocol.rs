//! The API that clients use: HTTP bodies, problem details and stream frames.

pub mod cron;
pub mod deployment;
pub mod doctor;
pub mod http;
pub mod layers;
pub mod namespace;
pub mod problem;
pub mod queue;
pub mod quota;
pub mod rotation;
pub mod schedule;
pub mod secret;
pub mod stream_protocol;
pub mod worker_stream;
