//! Tasks, queues and schedules.

mod archive;
mod caps;
mod dead_letters;
mod delivery;
mod fairness;
mod queues;
mod submissions;
mod trees;
mod waits;
