//! One node: its start and shutdown, its configuration, and the resources that it needs.

mod address_space;
mod churn;
mod dev_cache;
mod lifecycle;
mod operating;
mod resources;
