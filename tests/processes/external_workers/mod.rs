//! External workers: the protocol, the Rust worker loop, moves between nodes, and output.

mod moves;
mod output;
mod protocol;
mod worker_loop;
