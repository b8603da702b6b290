//! External workers: the protocol, the Rust worker loop, moves between nodes, output and workflows.

mod backpressure;
mod changed_code;
mod chat;
mod deploys;
mod draining;
mod emitted_events;
mod flow;
mod manual;
mod moves;
mod node_outages;
mod output;
mod pauses;
mod protocol;
mod push;
mod relay;
mod replay;
mod routing_inputs;
mod steps;
mod stops;
mod turns;
mod worker_loop;
mod workflows;
