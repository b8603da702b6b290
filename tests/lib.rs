//! Workspace-wide tests; see `tidy.rs`. The tests in `processes/` are targets of the CLI package,
//! because cargo gives the binary's path only to that package's tests.
