//! Keeps an agent to the blobs of its namespace, as the API does for a token that is limited to it.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_types::service::BlobAccess;
use quorate_types::session::{StateAppends, StateChanges};
use quorate_types::task_event::NewEvent;
use quorate_types::{Digest, NodeService, Payload, RequestError};
use quorate_wasm::agent::Completion;

use super::AgentEnvironment;
use super::actions::REQUEST_TIMEOUT_MS;
use super::journals::persist;

pub(super) async fn read(
    service: &dyn NodeService,
    namespace: String,
    digest: Digest,
) -> Result<Bytes, RequestError> {
    let namespaces = BTreeSet::from([namespace]);
    service.access_blobs(&namespaces, BlobAccess::Read(digest), REQUEST_TIMEOUT_MS).await?;
    service.get_blob(digest).await
}

pub(super) async fn write(
    service: &dyn NodeService,
    namespace: String,
    content: Bytes,
) -> Result<Digest, RequestError> {
    let namespaces = BTreeSet::from([namespace]);
    service.claim_blob(&namespaces, &content, REQUEST_TIMEOUT_MS).await?;
    service.put_agents_blob(content).await
}

fn state_values(state: &StateChanges, append: &StateAppends) -> Vec<Payload> {
    state.values().flatten().chain(append.values()).cloned().collect()
}

fn event_values(events: &[NewEvent]) -> Vec<Payload> {
    events.iter().map(|event| Payload::Inline(event.data.clone())).collect()
}

impl AgentEnvironment {
    /// Keeps the agent from gaining a blob through values that it is about to store.
    pub(super) async fn screen(&self, values: Vec<Payload>) -> Result<(), RequestError> {
        let namespaces = BTreeSet::from([self.namespace.clone()]);
        self.shared_env.service()?.screen_values(&namespaces, values, REQUEST_TIMEOUT_MS).await
    }

    pub(crate) async fn screen_completion(&self, done: &Completion) -> Result<(), RequestError> {
        let mut values = vec![done.result.clone()];
        if let Some(effects) = &done.effects {
            values.extend(state_values(&effects.state, &effects.append));
            values.extend(event_values(&effects.events));
        }
        persist(|| self.screen(values.clone())).await
    }
}
