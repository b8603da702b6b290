//! Crate-wide tests: disk errors are not mistaken for absent data, limits are enforced, and stored
//! formats stay readable.

mod backups;
mod crashes;
mod formats;

use openraft_rt::AsyncRuntime;
use quorate_sim_runtime::SimRuntime;

fn sim<T>(scenario: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(9).block_on(scenario)
}
