"""The conformance suite of the Python, TypeScript and Rust workers. See `run --help`."""
