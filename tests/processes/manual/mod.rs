//! Runs the procedures of the operator's manual, with the commands that its pages give.
//!
//! Each machine is a host on a LAN of network namespaces, so the commands keep their ports. A test
//! fills in only what a reader would: tokens, ids and names.

mod host;
mod large;
mod operations;
mod page;
mod workers;

pub(crate) use self::host::{Host, Running, relocate};
pub(crate) use self::page::{DEPLOYMENT, code_block};
use self::page::{OPERATIONS, WORKERS};

/// The tests that take commands from the pages.
const TESTS: [&str; 3] = [
    include_str!("operations.rs"),
    include_str!("workers.rs"),
    include_str!("../cluster/deploy.rs"),
];

/// A test that opens a section must then run or skip each of its commands.
#[test]
fn every_shell_block_belongs_to_a_test() {
    for page in [OPERATIONS, DEPLOYMENT, WORKERS] {
        for heading in page.headings_with_commands() {
            let opens = format!(".steps(\"{heading}\")");
            let is_run = TESTS.iter().any(|source| source.contains(&opens));
            assert!(is_run, "no test runs the commands under `{heading}`; add `{opens}` to one");
        }
    }
}
