//! Policy plugins on a live cluster, and plugin trust.

mod failure_policies;
mod swaps;
mod trust;
