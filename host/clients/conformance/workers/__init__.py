"""The Python and TypeScript test workers. The Rust one is an example of `quorate-client`."""
