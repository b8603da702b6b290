//! RPCs between replicas: the frame format, request tracking and openraft's network client.

pub(crate) mod client;
pub(crate) mod message;
pub(crate) mod outbox;
pub(crate) mod pipeline;
