//! The state and events that commit with a task's result.

use quorate_types::http::EventInput;
use quorate_types::service::{Consistency, StateQuery, StateReader, op};
use quorate_types::session::{Effects, StateAppends, StateChanges, StatePage};
use quorate_types::{Payload, RequestError, TaskId, Token, state_list};

use crate::routes::blobs::{check_payload_within, screen};
use crate::server::access::Access;
use crate::server::{Api, ApiError, ApiResult};

/// Reads and checks on behalf of a task's lease.
#[derive(Clone, Copy)]
pub(crate) struct LeasedTask<'a> {
    pub(crate) api: &'a Api,
    pub(crate) access: &'a Access,
    pub(crate) task: TaskId,
    pub(crate) token: Token,
    pub(crate) deadline_ms: u64,
}

impl LeasedTask<'_> {
    /// Validates the effects and their blobs. Returns `None` if there are none.
    pub(crate) async fn checked_effects(
        self,
        state: StateChanges,
        append: StateAppends,
        events: Vec<EventInput>,
    ) -> ApiResult<Option<Box<Effects>>> {
        if state.is_empty() && append.is_empty() && events.is_empty() {
            return Ok(None);
        }

        let effects = Effects { state, append, events: EventInput::into_events(events)? };
        effects.check()?;
        self.check_state(&effects.state, &effects.append, &[]).await?;
        let events = || effects.events.iter().map(|it| Payload::Inline(it.data.clone())).collect();
        screen(self.api, self.access, events, self.deadline_ms).await?;
        Ok(Some(Box::new(effects)))
    }

    /// Validates what the ledger cannot, because it reads no blobs and parses no JSON.
    pub(crate) async fn check_state(
        self,
        state: &StateChanges,
        append: &StateAppends,
        extended: &[String],
    ) -> ApiResult<()> {
        for value in state.values().flatten().chain(append.values()) {
            let what = "a value of the state";
            check_payload_within(self.api, self.access, self.deadline_ms, what, value).await?;
        }
        for (key, items) in append {
            Box::pin(self.check_items(key, items)).await?;
            // The items of an extended key follow a saved value, and not the stored one.
            if !extended.contains(key) {
                Box::pin(self.check_stored_list(key)).await?;
            }
        }
        Ok(())
    }

    async fn check_items(self, key: &str, items: &Payload) -> ApiResult<()> {
        let items = match items {
            Payload::Inline(items) => items.clone(),
            Payload::Blob { digest, .. } => self.api.node.get_blob(*digest).await?,
        };
        if !state_list::is_list(&items) {
            let detail = format!("the items to append to `{key}` are not a JSON array");
            return Err(ApiError::invalid(detail, "send all of the turn's items in one array"));
        }
        Ok(())
    }

    async fn check_stored_list(self, key: &str) -> ApiResult<()> {
        let blob = |digest, _size| self.api.node.get_blob(digest);
        let reader = StateReader { page: |query| self.stored_state(query), blob };
        let checked = reader.check_list(key).await;
        let Err(RequestError::Conflict(reason)) = checked else { return Ok(checked?) };

        // No value has the empty key, so this read needs only the lease.
        match self.stored_state(StateQuery::Key(String::new())).await {
            // The lease may have ended with this very request, and the ledger answers for a repeat.
            Err(RequestError::Conflict(_)) => Ok(()),
            Err(error) => Err(error.into()),
            // The list is in a lost pack. At a conflict, the worker would drop its result.
            Ok(_page) => Err(RequestError::Unavailable(reason).into()),
        }
    }

    /// The state cannot change during a lease, so the local copy is right if it has the lease.
    pub(crate) async fn stored_state(self, query: StateQuery) -> Result<StatePage, RequestError> {
        let read = |consistency| {
            let read = op::turn_state(self.task, self.token, query.clone(), consistency);
            self.api.request_raw(read, self.deadline_ms)
        };
        match read(Consistency::Stale).await {
            Err(RequestError::NotFound(_) | RequestError::Conflict(_)) => {
                read(Consistency::Linearizable).await
            }
            found => found,
        }
    }
}
