//! Tasks, queues and schedules.

mod delivery;
mod fairness;
mod queues;
