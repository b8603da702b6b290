//! Tasks, queues and schedules.

mod delivery;
mod queues;
