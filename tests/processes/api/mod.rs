//! The HTTP API as a whole, and bad input to it and to the binary.

mod audit;
mod bad_input;
mod caps;
mod oidc;
mod revocation;
mod routes;
mod sessions;
mod tickets;
mod workflows;
