//! The server's internals: the traits that drivers implement, the requests that nodes exchange, and
//! injected bugs. No other layer imports these modules, and neither does the client.

pub mod deadlines;
pub mod disk;
pub mod faults;
pub mod http_egress;
pub mod jwt;
pub mod metrics;
pub mod network;
pub mod quorum;
pub mod service;
pub mod tcp_egress;
