//! The manual's examples of the Rust client, each with the context that its page leaves out.
//!
//! The modules only have to compile. `tests/manual/rust.py` checks that they match the pages.

#![allow(dead_code, unused_variables, reason = "a page explains a value instead of using it")]
#![allow(clippy::print_stdout, reason = "the examples print their results")]

#[rustfmt::skip]
mod rust_client;
