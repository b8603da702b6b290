//! One node: its start and shutdown, its configuration, and the resources that it needs.

mod address_space;
mod churn;
mod lifecycle;
mod operating;
mod resources;
