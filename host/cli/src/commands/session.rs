//! `quorate session`: sends to, lists, inspects, watches, signals, stops, configures and removes
//! sessions.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::Session as SessionHandle;
use quorate_types::Payload;
use quorate_types::service::Consistency;
use quorate_types::session::{SessionSettings, SessionView};
use serde::Serialize;
use serde_json::json;

use super::schedule::Removed;
use super::task::{duration_text, first_line, payload_text};
use super::{Session, consistency, content, or_dash, prior_state, time_text};
use crate::args::session::{SessionCommand, SessionName, SignalArgs};
use crate::args::task::EventRange;
use crate::exit::{Exit, classify, fatal};
use crate::output::{Table, end_line, notice, quote, raw};

/// The client libraries keep the types of a key's value under this prefix and the key.
const TYPES_PREFIX: &str = "$types/";

type State = BTreeMap<String, Payload>;

#[derive(Serialize)]
struct WithState {
    #[serde(flatten)]
    session: SessionView,
    state: State,
}

impl Session<'_> {
    pub(super) async fn session(&self, cmd: &SessionCommand) -> anyhow::Result<()> {
        match cmd {
            SessionCommand::Send(args) => self.submit_turn(args).await,
            SessionCommand::Ls { capability, search, page } => {
                let listing = self.listing(page);
                let consistency = consistency(page.stale);
                let capability = capability.as_deref();
                let page = match search {
                    Some(text) => {
                        self.client.search_sessions(&listing, capability, text, consistency).await?
                    }
                    None => self.client.sessions(&listing, capability, consistency).await?,
                };

                self.output.list(&page, &page.sessions, rows)?;
                self.output.more(page.cursor.as_deref());
                Ok(())
            }
            SessionCommand::Get { session, key: None, stale } => {
                let handle = self.session_handle(session);
                let session = handle.info(consistency(*stale)).await?;
                let mut state = read_state(&handle, consistency(*stale)).await?;
                state.retain(|key, _value| !key.starts_with(TYPES_PREFIX));
                self.output.item(&WithState { session, state }, fields)
            }
            SessionCommand::Get { session, key: Some(key), stale } => {
                self.print_state_value(session, key, consistency(*stale)).await
            }
            SessionCommand::Watch { session, range } => self.watch_session(session, range).await,
            SessionCommand::Signal(args) => self.signal_session(args).await,
            SessionCommand::Stop { session, turn } => {
                let turn = self.session_handle(session).stop(*turn).await?;
                self.output.emit(&json!({ "turn": turn }), |_stopped| match turn {
                    Some(turn) => format!("{turn} is stopping"),
                    None => "no unfinished turn to stop".to_owned(),
                })
            }
            SessionCommand::Set { session, settings } => {
                let handle = self.session_handle(session);
                handle.configure(settings.over(SessionSettings::default())).await?;
                self.output.item(&handle.info(Consistency::Linearizable).await?, settings_fields)
            }
            SessionCommand::Rm { session, force } => self.remove_session(session, *force).await,
        }
    }

    fn session_handle(&self, session: &SessionName) -> SessionHandle {
        self.client
            .session(&session.capability, &session.name)
            .in_namespace(self.global.namespace())
    }

    /// A command on the same session, to suggest after an error.
    fn session_command(&self, verb: &str, session: &SessionName) -> String {
        let capability = quote(&session.capability);
        let name = quote(&session.name);
        format!("quorate session {verb} {capability} {name}{}", self.namespace_flag())
    }

    async fn print_state_value(
        &self,
        session: &SessionName,
        key: &str,
        consistency: Consistency,
    ) -> anyhow::Result<()> {
        let handle = self.session_handle(session);
        let value = match read_state(&handle, consistency).await?.remove(key) {
            Some(Payload::Inline(bytes)) => bytes,
            Some(Payload::Blob { digest, .. }) => self.client.get_blob(digest).await?,
            None => {
                let message = format!("the state of session `{}` has no key `{key}`", handle.id());
                return Err(fatal(Exit::NotFound, message, self.session_command("get", session)));
            }
        };

        if self.output.is_json() {
            let entry = json!({ "key": key, "value": Payload::Inline(value) });
            return self.output.item(&entry, |_entry| Table::fields());
        }
        raw(&value)?;
        end_line()
    }

    async fn watch_session(&self, session: &SessionName, range: &EventRange) -> anyhow::Result<()> {
        let handle = self.session_handle(session);

        // The stream of a mistyped name is only empty.
        let found = handle.info(Consistency::Linearizable).await;
        if range.no_follow {
            found?;
        } else if matches!(prior_state(found)?, Err(Exit::NotFound)) {
            let id = handle.id();
            notice(&format!("note: session `{id}` does not exist; waiting for its first message"));
        }

        self.print_events(handle.events(range.after, !range.no_follow).await?).await
    }

    async fn signal_session(&self, args: &SignalArgs) -> anyhow::Result<()> {
        let name: &str = &args.signal;
        let value = content(args.input.as_deref(), args.file.as_deref())?;

        let signalled = self.session_handle(&args.session).signal(name, value, args.turn).await;
        let next = self.session_command("get", &args.session);
        let turn = signalled.map_err(|error| on_conflict(error.into(), next))?;

        let sent = json!({ "turn": turn, "signal": name });
        self.output.emit(&sent, |_sent| format!("signal `{name}` sent to {turn}"))
    }

    async fn remove_session(&self, session: &SessionName, force: bool) -> anyhow::Result<()> {
        let handle = self.session_handle(session);
        let next = self.session_command("rm --force", session);
        handle.delete(force).await.map_err(|error| on_conflict(error.into(), next))?;

        let removed = Removed { name: &session.name, removed: true };
        self.output.emit(&removed, |_removed| format!("session `{}` removed", handle.id()))
    }
}

/// Suggests `next` if the error is a conflict.
fn on_conflict(error: anyhow::Error, next: String) -> anyhow::Error {
    let (exit, _next) = classify(&error);
    if exit == Exit::Conflict { fatal(exit, error.to_string(), next) } else { error }
}

/// Reads all pages of the state. Blobs stay references.
async fn read_state(handle: &SessionHandle, consistency: Consistency) -> anyhow::Result<State> {
    let mut state = State::new();
    let mut cursor: Option<String> = None;
    loop {
        let page = handle.state_page(cursor.as_deref(), consistency).await?;
        state.extend(page.values);
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(state);
        }
    }
}

fn rows(sessions: &[SessionView]) -> Table {
    let mut table = Table::new(&[
        "CAPABILITY",
        "NAME",
        "CURRENT",
        "UNFINISHED",
        "ENDED",
        "KEYS",
        "BYTES",
        "ACTIVE",
        "STATUS",
    ]);
    for session in sessions {
        table.row([
            session.capability.clone(),
            session.name.clone(),
            or_dash(session.current),
            session.open_turns.to_string(),
            session.ended_turns.to_string(),
            session.state_keys.to_string(),
            session.state_bytes.to_string(),
            time_text(session.active),
            or_dash(session.status),
        ]);
    }
    table
}

fn settings_fields(session: &SessionView) -> Table {
    let duration = |ms| duration_text(Duration::from_millis(ms));

    let mut table = Table::fields();
    table.field("capability", &session.capability);
    table.field("name", &session.name);
    table.field("namespace", &session.namespace);
    table.field("idle expiry", session.idle_ms.map_or("never".to_owned(), duration));
    let retention = Some(session.events_ms).filter(|ms| *ms > 0);
    table.field("event retention", retention.map_or("unlimited".to_owned(), duration));
    table
}

fn fields(WithState { session, state }: &WithState) -> Table {
    let mut table = settings_fields(session);
    table.field("created", time_text(session.created));
    table.field("last active", time_text(session.active));
    table.field(
        "turns",
        format!("{} ended, {} unfinished", session.ended_turns, session.open_turns),
    );
    table.field("current turn", or_dash(session.current));
    table.field("status", or_dash(session.status));
    if !session.awaits.is_empty() {
        table.field("awaits", session.awaits.join(", "));
    }

    for (key, value) in state {
        table.field(&format!("state {key}"), payload_text(value));
    }
    for turn in &session.turns {
        let reason = turn.error.as_ref().map(|error| format!(" ({})", first_line(error)));
        let text = format!("{} {}{}", time_text(turn.at), turn.state, reason.unwrap_or_default());
        table.field(&format!("turn {}", turn.task), text);
    }
    table
}
