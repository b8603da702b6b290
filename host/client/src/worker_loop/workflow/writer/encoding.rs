//! Turns additions into the entries of a write, and stores their large values as blobs.

use std::time::Duration;

use bytes::Bytes;
use quorate_types::Payload;
use serde_json::{Value, json};

use crate::tasks::{delayed_task_body, millis, task_body};
use crate::worker_loop::failure::JobError;
use crate::worker_loop::persist::{lacks_space, persist_while_space};
use crate::worker_loop::workflow::journal::{Addition, Content};
use crate::worker_loop::workflow::link::failure;
use crate::worker_loop::workflow::run::Run;
use crate::worker_loop::workflow::turn_state::store_changes;

/// An upload reports a lack of space at least this often, because a drain gives up on a silent cluster.
const STORE_BUSY_MAX: Duration = Duration::from_secs(10);
/// The inline values of a save, which may be the last entry of a write that is almost full.
const SAVE_BYTES_MAX: usize = 256 << 10;

impl Run {
    /// An entry as JSON, or the name of a handled failure.
    pub(super) async fn encode(
        &self,
        Addition { name, content, .. }: Addition,
    ) -> Result<Value, JobError> {
        Ok(match content {
            Content::Step { data, took } => {
                let value = loop {
                    match self.store(&name, data.clone()).await {
                        Err(error) if error.needs_space => self.pause_for_space(&error).await,
                        stored => break stored?,
                    }
                };
                json!({ "name": name, "value": value, "took_ms": whole_millis(took) })
            }
            Content::Failure { error, took, after, is_final } => {
                let mut cause = json!({ "after": after });
                if is_final {
                    cause["type"] = json!("PermanentError");
                    cause["ends_run"] = json!(true);
                }
                let cause = cause.to_string();
                let took_ms = whole_millis(took);
                json!({ "name": name, "error": error, "took_ms": took_ms, "cause": cause })
            }
            Content::Child { mut spec, detached } => {
                if let Payload::Inline(data) = spec.input.clone() {
                    spec.input = self.store(&name, data).await?;
                }
                json!({ "name": name, "child": task_body(&spec, false), "detached": detached })
            }
            Content::Send { mut spec, session, delay } => {
                if let Payload::Inline(data) = spec.input.clone() {
                    spec.input = self.store(&name, data).await?;
                }
                let mut turn = delayed_task_body(&spec, false, delay);
                turn["session"] = json!(session.name());
                json!({ "name": name, "send": turn })
            }
            Content::Signal { timeout: Some(timeout) } => {
                json!({ "name": name, "signal": true, "timeout_ms": millis(timeout) })
            }
            Content::Signal { timeout: None } => json!({ "name": name, "signal": true }),
            Content::Sleep(duration) => json!({ "name": name, "sleep_ms": millis(duration) }),
            Content::Handled => Value::String(name),
            Content::Save(changes) => {
                let (state, append) =
                    store_changes(&self.link.client, changes, SAVE_BYTES_MAX).await?;
                json!({ "name": name, "state": state, "append": append })
            }
        })
    }

    async fn store(&self, name: &str, data: Bytes) -> Result<Payload, JobError> {
        let client = &self.link.client;
        let store = |busy_max| {
            let data = &data;
            persist_while_space("store a value", move || {
                client.payload_within(data.clone(), busy_max)
            })
        };

        let wait_max = client.0.timeout.min(STORE_BUSY_MAX);
        let may_wait = self.state().scheduler.journal.lacks_space();
        let mut stored = store(if may_wait { wait_max } else { Duration::ZERO }).await;
        if !may_wait && stored.as_ref().is_err_and(lacks_space) {
            self.on_refusal();
            stored = store(wait_max).await;
        }
        stored.map_err(|error| failure(&format!("cannot store the value of `{name}`"), &error))
    }
}

/// Rounding up could date a step's start before the result that it followed.
fn whole_millis(took: Duration) -> u64 {
    u64::try_from(took.as_millis()).unwrap_or(u64::MAX)
}
