"""Checks that applications keep working through planned operations. See docs/internals/soak.md."""
