//! Code shared by the benchmarks: argument parsing, result tables, a report of criterion's
//! samples, and the comparison with etcd. The load generator is `quorate_cli::load`.
//!
//! The benchmarks of real processes are targets of `quorate-cli`, which builds the binary. They
//! include these files by path (see `cluster/mod.rs`).

#![forbid(unsafe_code)]

pub mod args;
pub mod etcd_comparison;
pub mod percentile;
pub mod report;
pub mod table;
pub mod usage;

pub use args::runs_once;
pub use percentile::percentile;
pub use report::{Case, Report};
pub use table::{Table, line, note};
