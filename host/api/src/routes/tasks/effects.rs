//! The state and events that commit with a task's result.

use quorate_types::http::EventInput;
use quorate_types::session::{Effects, StateChanges};

use crate::routes::blobs::check_payload_within;
use crate::server::{Api, ApiResult};

/// Validates the effects and their blobs. Returns `None` if there are none.
pub(crate) async fn checked_effects(
    api: &Api,
    state: StateChanges,
    events: Vec<EventInput>,
    deadline_ms: u64,
) -> ApiResult<Option<Box<Effects>>> {
    if state.is_empty() && events.is_empty() {
        return Ok(None);
    }

    let effects = Effects { state, events: EventInput::into_events(events)? };
    effects.check()?;
    for value in effects.state.values().flatten() {
        check_payload_within(api, deadline_ms, "a value of the state", value).await?;
    }
    Ok(Some(Box::new(effects)))
}
