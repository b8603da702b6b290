"""The interpreters of the programs. That of Rust is host/clients/rust/examples/replay_worker.rs."""
