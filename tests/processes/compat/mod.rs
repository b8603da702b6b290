//! The current code opens what every release wrote. See `tests/fixtures/README.md`.

#[path = "../../fixtures/samples.rs"]
mod samples;
#[path = "../../fixtures/values.rs"]
mod values;
#[path = "../../fixtures/workflow_values.rs"]
mod workflow_values;

mod api;
mod archive;
mod batches;
mod clock;
mod conversations;
mod council;
mod data;
mod deferrals;
mod deployments;
mod digests;
mod fixture;
mod large_values;
mod level26;
mod level27;
mod level28;
mod plugins;
mod queues;
mod quotas;
mod recovery;
mod released_worker;
mod restrictions;
mod rolling_upgrade;
mod rotation;
mod runs;
mod secrets;
mod stream;
mod templates;
mod unraised;
mod worker_stream;
mod workflows;
