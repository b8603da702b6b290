"""One program for each package in packages.toml."""
