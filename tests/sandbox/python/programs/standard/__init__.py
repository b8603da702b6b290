"""Programs that use only the standard library."""
