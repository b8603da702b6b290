//! External workers: the protocol, the Rust worker loop, moves between nodes, output and workflows.

mod changed_code;
mod flow;
mod moves;
mod output;
mod protocol;
mod replay;
mod routing_inputs;
mod steps;
mod worker_loop;
mod workflows;
