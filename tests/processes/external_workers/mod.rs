//! External workers: the protocol, the Rust worker loop, moves between nodes, output and workflows.

mod moves;
mod output;
mod protocol;
mod worker_loop;
mod workflows;
