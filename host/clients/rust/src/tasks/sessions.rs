//! Client methods for sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_types::http::{SessionSignalled, SignalSession, StopTurn, agreed_namespace};
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::query::Consistency;
use quorate_types::queue::Listing;
use quorate_types::session::{SessionId, SessionPage, SessionSettings, SessionView, StatePage};
use quorate_types::task::NAMESPACE_DEFAULT;
use quorate_types::ticket::{SessionTicket, TicketRequest};
use quorate_types::view::{Submitted, TaskView};
use quorate_types::{Payload, RequestError, TaskId, TaskSpec};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::events::{Source, TaskEventStream};
use super::queues::list;
use super::{consistency_name, delayed_task_body};
use crate::client::Client;
use crate::error::ClientError;
use crate::http::retry::HttpRequest;
use crate::json::encode;

pub(crate) const CONTENT_TYPE_JSON: &str = "application/json";
/// The start of the keys in which the other client libraries keep the types of a state's values.
pub(crate) const TYPES_KEY_PREFIX: &str = "$types/";

/// A node gives a turn two seconds to begin its wait, but at most half of the request's deadline.
const SIGNAL_TIMEOUT_MIN: Duration = Duration::from_secs(4);

tokio::task_local! {
    /// The session of the turn whose function is being polled.
    pub(crate) static OWN_SESSION: Option<SessionId>;
}

/// A handle to a session: a name, some state, and an ordered line of tasks, which are its turns.
///
/// ```no_run
/// # async fn run(client: quorate_client::Client) -> Result<(), quorate_client::ClientError> {
/// let counter = client.session("counter", "customer-42");
/// client.wait(counter.send(&5).await?.id).await?;
/// println!("{:?}", counter.state::<u64>("total").await?);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Session {
    client: Client,
    id: SessionId,
    settings: SessionSettings,
}

impl Client {
    /// Returns a handle to a session of the default namespace, without a request. The session exists
    /// from its first message.
    pub fn session(&self, capability: &str, name: &str) -> Session {
        let id = SessionId::new(NAMESPACE_DEFAULT, capability, name);
        Session { client: self.clone(), id, settings: SessionSettings::default() }
    }

    /// The session of which a task is a turn. Unlike the label `quorate.session`, which any task can
    /// have, this comes from the cluster.
    pub async fn session_of(
        &self,
        task: TaskId,
        consistency: Consistency,
    ) -> Result<Option<SessionId>, ClientError> {
        #[derive(Deserialize)]
        struct Response {
            spec: Spec,
        }
        #[derive(Deserialize)]
        struct Spec {
            namespace: String,
            capabilities: Vec<String>,
            session: Option<String>,
        }

        let request = HttpRequest::get(&["v1", "tasks", &task.to_string()]);
        let request = request.query("consistency", consistency_name(consistency));
        let Response { spec } = self.send(request).await?;

        let names = spec.capabilities.first().zip(spec.session.as_ref());
        Ok(names.map(|(capability, name)| SessionId::new(&spec.namespace, capability, name)))
    }

    /// Reads a page of a namespace's sessions, optionally of one capability.
    pub async fn sessions(
        &self,
        listing: &Listing,
        capability: Option<&str>,
        consistency: Consistency,
    ) -> Result<SessionPage, ClientError> {
        self.send(list("sessions", listing, consistency).query_if("capability", capability)).await
    }

    /// Like [`Self::sessions`], for those whose name contains `text`, ignoring case. It reads on until
    /// the page has a match or no session is left.
    pub async fn search_sessions(
        &self,
        listing: &Listing,
        capability: Option<&str>,
        text: &str,
        consistency: Consistency,
    ) -> Result<SessionPage, ClientError> {
        let mut rest = listing.clone();
        loop {
            let request = list("sessions", &rest, consistency).query_if("capability", capability);
            let page: SessionPage = self.send(request.query("search", text)).await?;
            if !page.sessions.is_empty() || page.cursor.is_none() {
                return Ok(page);
            }
            rest.cursor = page.cursor;
        }
    }
}

impl Session {
    /// Selects the session of this capability and name in another namespace.
    #[must_use]
    pub fn in_namespace(self, namespace: &str) -> Self {
        Self { id: SessionId::new(namespace, self.id.capability(), self.id.name()), ..self }
    }

    /// Sets the settings that the session gets with each message from this handle.
    #[must_use]
    pub fn with_settings(self, settings: SessionSettings) -> Self {
        Self { settings, ..self }
    }

    /// The namespace, capability and name.
    pub const fn id(&self) -> &SessionId {
        &self.id
    }

    /// Sends a message as JSON, and returns its turn once a quorum has persisted it.
    pub async fn send(
        &self,
        message: &(impl Serialize + Sync + ?Sized),
    ) -> Result<Submitted, ClientError> {
        self.submit(message_spec(message).map_err(Problem::from)?).await
    }

    /// Like [`Client::submit`], for a turn. It gets the session's namespace and capability, and a
    /// large input becomes a blob.
    pub async fn submit(&self, spec: TaskSpec) -> Result<Submitted, ClientError> {
        self.submit_after(spec, false, Duration::ZERO).await
    }

    /// Like [`Self::submit`], with the options of [`Client::submit_after`]. A delayed turn holds back
    /// no other.
    pub async fn submit_after(
        &self,
        spec: TaskSpec,
        counts_lost: bool,
        delay: Duration,
    ) -> Result<Submitted, ClientError> {
        let mut spec = self.client.with_ids(addressed(spec, &self.id).map_err(Problem::from)?);
        if let Payload::Inline(data) = spec.input {
            spec.input = self.client.payload(data).await?;
        }

        let mut body = delayed_task_body(&spec, counts_lost, delay);
        body["session"] = json!(self.id.name());
        if !self.settings.is_empty() {
            body["session_settings"] = json!(self.settings);
        }
        self.client.submit_merged(spec.trace, &body).await
    }

    /// Sends a signal to the current turn, and returns that turn. It is a conflict unless the turn
    /// awaits the signal. Name the `turn`, so that a second call cannot reach the next one.
    pub async fn signal(
        &self,
        name: &str,
        value: Bytes,
        turn: Option<TaskId>,
    ) -> Result<TaskId, ClientError> {
        let value = self.client.payload(value).await?;
        let request = request(Method::POST, &self.id, Some("signal"))?
            .attempt_timeout_min(SIGNAL_TIMEOUT_MIN)
            .json(&SignalSession { name: name.to_owned(), value, turn })?;
        Ok(self.client.send::<SessionSignalled>(self.client.once(request)).await?.turn)
    }

    /// Stops a turn, by default the current one, and returns before it has ended. Returns that turn,
    /// or `None` if there was nothing to stop. Name the `turn`, so that a second call cannot reach the
    /// next one.
    pub async fn stop(&self, turn: Option<TaskId>) -> Result<Option<TaskId>, ClientError> {
        let request = request(Method::POST, &self.id, Some("stop"))?.json(&StopTurn::new(turn))?;
        Ok(self.client.send::<StopTurn>(self.client.once(request)).await?.turn)
    }

    /// Gets a ticket, with which a browser can use this session alone. It costs no commit, and ends
    /// with this client's token at the latest.
    pub async fn ticket(&self, wanted: &TicketRequest) -> Result<SessionTicket, ClientError> {
        let request = request(Method::POST, &self.id, Some("tickets"))?.json(wanted)?;
        self.client.send(self.client.once(request)).await
    }

    /// Reads a value of the state as JSON. A session that does not exist has none.
    pub async fn state<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, ClientError> {
        let read = self.client.send(state_request(&self.id)?.query("key", key)).await;
        let Some(value) = or_empty(read)?.values.remove(key) else { return Ok(None) };
        let data = self.load(value).await?;
        Ok(Some(decode_state(key, &data).map_err(Problem::from)?))
    }

    /// Reads at most `count` items from the end of a list in the state.
    pub async fn state_last<T: DeserializeOwned>(
        &self,
        key: &str,
        count: usize,
    ) -> Result<Vec<T>, ClientError> {
        let request = state_request(&self.id)?.query("key", key).query("last", count);
        let value = or_empty(self.client.send(request).await)?.values.remove(key);
        let Some(value) = value else { return Ok(Vec::new()) };

        let data = self.load(value).await?;
        Ok(decode_state(key, &data).map_err(Problem::from)?)
    }

    /// Reads all values of the state, including blobs. A large state takes several requests, between
    /// which a turn may change it.
    pub async fn all_state(&self) -> Result<BTreeMap<String, Bytes>, ClientError> {
        let mut values = BTreeMap::new();
        let mut cursor: Option<String> = None;
        loop {
            let read = self.state_page(cursor.as_deref(), Consistency::Linearizable).await;
            let page = or_empty(read)?;
            for (key, value) in page.values {
                if !key.starts_with(TYPES_KEY_PREFIX) {
                    values.insert(key, self.load(value).await?);
                }
            }

            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(values);
            }
        }
    }

    /// Reads a page of the state, with the offset of the last event that it reflects.
    pub async fn state_page(
        &self,
        cursor: Option<&str>,
        consistency: Consistency,
    ) -> Result<StatePage, ClientError> {
        let request = state_request(&self.id)?.query_if("cursor", cursor);
        self.client.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Reads the settings, the sizes and the turns.
    pub async fn info(&self, consistency: Consistency) -> Result<SessionView, ClientError> {
        let request = request(Method::GET, &self.id, None)?;
        self.client.send(request.query("consistency", consistency_name(consistency))).await
    }

    /// Changes the settings of a session that exists.
    pub async fn configure(&self, settings: SessionSettings) -> Result<(), ClientError> {
        let request = request(Method::POST, &self.id, Some("settings"))?.json(&settings)?;
        self.client.send_discarding(self.client.once(request)).await
    }

    /// Deletes the state, the events, and the turns with their descendants. Unfinished ones are a
    /// conflict, unless `force` cancels them.
    pub async fn delete(&self, force: bool) -> Result<(), ClientError> {
        let request = request(Method::DELETE, &self.id, None)?.query("force", force);
        let request = request.timeout(self.client.0.timeout.max(super::BULK_TIMEOUT));
        self.client.send_discarding(self.client.once(request)).await
    }

    /// Like [`Client::task_events`], for all turns. With `follow`, the stream does not end.
    pub async fn events(&self, after: u64, follow: bool) -> Result<TaskEventStream, ClientError> {
        let request = request(Method::GET, &self.id, Some("events"))?;
        TaskEventStream::open(&self.client, request, Source::Session, after, follow).await
    }

    async fn load(&self, value: Payload) -> Result<Bytes, ClientError> {
        match value {
            Payload::Inline(data) => Ok(data),
            Payload::Blob { digest, .. } => self.client.get_blob(digest).await,
        }
    }
}

fn request(method: Method, id: &SessionId, part: Option<&str>) -> Result<HttpRequest, ClientError> {
    // An empty segment would select another route.
    id.check().map_err(Problem::from)?;

    let mut path = vec!["v1", "sessions", id.capability(), id.name()];
    path.extend(part);
    Ok(HttpRequest::new(method, &path).query("namespace", id.namespace()))
}

pub(crate) fn state_request(id: &SessionId) -> Result<HttpRequest, ClientError> {
    request(Method::GET, id, Some("state"))
}

fn or_empty(read: Result<StatePage, ClientError>) -> Result<StatePage, ClientError> {
    match read {
        Err(error) if error.kind() == Some(ProblemKind::NotFound) => Ok(StatePage::default()),
        read => read,
    }
}

pub(crate) fn decode_state<T: DeserializeOwned>(key: &str, data: &[u8]) -> Result<T, RequestError> {
    serde_json::from_slice(data).map_err(|error| {
        RequestError::Invalid(format!("the state's value `{key}` has another type: {error}"))
    })
}

pub(crate) fn message_spec(message: &(impl Serialize + ?Sized)) -> Result<TaskSpec, RequestError> {
    let input = Payload::Inline(encode("the message", message)?);
    Ok(TaskSpec { input, content_type: CONTENT_TYPE_JSON.to_owned(), ..TaskSpec::default() })
}

/// Gives a turn the namespace and the capability of its session.
pub(crate) fn addressed(mut spec: TaskSpec, to: &SessionId) -> Result<TaskSpec, RequestError> {
    to.check()?;
    let chosen = Some(spec.namespace).filter(|namespace| namespace != NAMESPACE_DEFAULT);
    spec.namespace = agreed_namespace(Some(to.namespace()), chosen)?;

    spec.capabilities.retain(|own| own != to.capability());
    spec.capabilities.insert(0, to.capability().to_owned());
    Ok(spec)
}

/// Fails if the caller is a turn, and the unfinished `task` is behind it in the same session.
pub(super) fn check_awaitable(task: &TaskView) -> Result<(), ClientError> {
    let Ok(Some(own)) = OWN_SESSION.try_with(Clone::clone) else { return Ok(()) };
    if task.attempts > 0 || SessionId::of(&task.spec).as_ref() != Some(&own) {
        return Ok(());
    }

    let detail = format!(
        "task {} is a later turn of session `{own}`, so it cannot start while this turn waits for it",
        task.id
    );
    let next = "send the message with `job.send`, and do not wait for its result";
    Err(Problem::new(ProblemKind::Invalid, detail, next).into())
}
