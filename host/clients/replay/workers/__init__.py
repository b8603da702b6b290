"""The interpreters of the programs. That of Rust is host/client/examples/replay_worker.rs."""
