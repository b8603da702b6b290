//! Interfaces to the outside: the node service, HTTP bodies, problem details and stream frames.

pub mod cron;
pub mod deployment;
pub mod doctor;
pub mod http;
pub mod http_egress;
pub mod problem;
pub mod queue;
pub mod schedule;
pub mod service;
pub mod stream_protocol;
