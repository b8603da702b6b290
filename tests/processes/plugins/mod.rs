//! Policy plugins on a live cluster, and plugin trust.

mod affinity;
mod failure_policies;
mod scopes;
mod swaps;
mod trust;
