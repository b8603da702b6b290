"""Makes ordinary Python work in a component, which has no sockets, TLS or installed files."""
