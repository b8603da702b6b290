//! Sessions on the Rust client: state, messages, signals and sends.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{Client, Job, JobError, Worker};
use quorate_types::Payload;
use quorate_types::problem::ProblemKind;
use quorate_types::queue::Listing;
use quorate_types::service::Consistency::Linearizable;
use quorate_types::session::{LABEL_SESSION, STATE_KEYS_MAX, SessionSettings};
use serde_json::json;

use super::chat::{Chat, Reader};
use super::flow::{DAY, Effects, spec, until_paused};
use crate::harness::{TestCluster, TestNamespace, assert_mentions, finished, until_async};

#[tokio::test(flavor = "multi_thread")]
async fn turns_keep_state_and_exchange_messages() {
    let cluster = TestCluster::sharded(1, 2).await;
    let client = &cluster.connect();

    large_state_is_read_back(client).await;
    fetched_state_keeps_the_order_of_branches(client).await;
    bad_message_fails_only_its_own_turn(client).await;
    spec_with_a_session_is_a_turn(client).await;
    refused_change_pauses_the_turn(client).await;
    repeated_approval_does_not_reach_the_next_turn(client).await;
    sends_arrive_once_and_in_order(client).await;
    cancelled_function_stops_before_the_next_turn(client).await;
    waiting_for_a_later_turn_is_refused(client).await;
    handle_configures_lists_and_deletes(client).await;
}

async fn append(job: Job, message: String, _effects: Effects) -> Result<String, JobError> {
    let log = job.state().get::<String>("log").await?.unwrap_or_default() + &message;
    job.state().set("log", &log)?;
    Ok(log)
}

async fn large_state_is_read_back(client: &Client) {
    let chat = Chat::start(client, "large", |job, message, _effects| async move {
        let state = job.state();
        if message == "trim" {
            state.delete("0")?;
        } else {
            state.set("whole", &message)?;
            // Each fits inline, but together they exceed a completion.
            (0..27).try_for_each(|n| state.set(&n.to_string(), &message[..60_000]))?;
        }

        let whole = job.step("read", || state.get::<String>("whole")).await?;
        let mut lengths = vec![whole.map(|text| text.len())];
        for key in ["0", "1", "9", "absent"] {
            lengths.push(state.get::<String>(key).await?.map(|text| text.len()));
        }
        Ok((lengths, state.keys().await?.len()))
    });

    let text = "x".repeat(200_000);
    assert_eq!(chat.ask(&text).await, json!([[200_000, 60_000, 60_000, 60_000, null], 28]));
    assert_eq!(chat.ask("trim").await, json!([[200_000, null, 60_000, 60_000, null], 27]));
    assert_eq!(chat.session.state("whole").await.expect("read"), Some(text));
    assert_eq!(chat.session.all_state().await.expect("read").len(), 27);
}

async fn fetched_state_keeps_the_order_of_branches(client: &Client) {
    let chat = Chat::start(client, "order", |job, message, effects| async move {
        let read = async {
            job.state().get::<String>("value").await?;
            Ok(effects.note("read"))
        };
        let step = async {
            job.step("step", || async { Ok(()) }).await?;
            Ok::<_, JobError>(effects.note("step"))
        };
        futures::try_join!(step, read)?;

        job.sleep("nap", Duration::from_millis(1)).await?;
        job.state().set("value", &message)
    });

    chat.ask(&"x".repeat(100_000)).await;
    chat.ask("").await;
    assert_eq!(chat.effects.list(), ["read step"; 4].join(" "));
}

async fn bad_message_fails_only_its_own_turn(client: &Client) {
    let chat = Chat::start(client, "typed", append);
    chat.session.submit(spec("typed", "plain text, ")).await.expect("sent");
    let bad = chat.session.send(&[1, 2]).await.expect("sent").id;
    assert_eq!(chat.ask("JSON").await, "plain text, JSON");
    chat.dead(bad, "invalid input").await;

    let mut labelled = spec("typed", "text");
    labelled.labels.insert(LABEL_SESSION.to_owned(), chat.session.id().name().to_owned());
    chat.dead(client.submit(labelled).await.expect("submitted").id, "no turn").await;
}

async fn spec_with_a_session_is_a_turn(client: &Client) {
    let chat = Chat::start(client, "addressed", append);
    let name = chat.session.id().name();
    let stream = client.connect_stream().await.expect("connected");

    let first = spec("addressed", "HTTP, ").in_session(name).with_fairness_key("tenant");
    let id = client.submit(first.clone()).await.expect("submitted").id;
    let second = spec("addressed", "stream, ").in_session(name);
    stream.submit(vec![second]).await.expect("sent").remove(0).expect("submitted");
    assert_eq!(chat.ask("handle").await, "HTTP, stream, handle");

    let read = client.task(id, Linearizable).await.expect("read").task.spec;
    assert_eq!(read.session, first.session);
    assert_eq!(read.fairness_key, first.fairness_key);
    assert_eq!(read.labels, first.labels);
}

async fn refused_change_pauses_the_turn(client: &Client) {
    let chat = Chat::start(client, "refused", |job, message, _effects| async move {
        job.state().set("first", &1)?;
        if message == "in a step" {
            return job.step("save", || async { job.state().set("second", &2) }).await;
        }
        (0..2 * STATE_KEYS_MAX).try_for_each(|n| job.state().set(&format!("{n:0250}"), &n))
    });

    for (message, reason) in
        [("in a step", "changes the state"), ("too many keys", "cannot commit the state")]
    {
        let turn = chat.send(message).await;
        assert_mentions(&until_paused(client, turn).await.1, &[reason]);
        client.cancel_within(turn, Duration::ZERO).await.expect("cancelled");
    }
    assert!(chat.session.all_state().await.expect("read").is_empty());
}

async fn repeated_approval_does_not_reach_the_next_turn(client: &Client) {
    let chat = Chat::start(client, "approval", |job, message, _effects| async move {
        job.emit(&message)?;
        Ok(job.signal("approve").await?.text()?.to_owned())
    });
    let approve = |value, turn| chat.session.signal("approve", Bytes::from(value), turn);

    let first = chat.send("pay?").await;
    Reader::of(client, first).await.until(&["pay?"]).await;
    assert_eq!(approve("yes", None).await.expect("awaited"), first);
    assert_eq!(chat.result(first).await, "yes");
    let repeat = approve("yes", None).await.expect_err("no turn");
    assert_eq!(repeat.kind(), Some(ProblemKind::Conflict));

    let second = chat.send("delete?").await;
    chat.suspended(second).await;
    let repeat = approve("yes", Some(first)).await.expect_err("another turn");
    assert_eq!(repeat.kind(), Some(ProblemKind::Conflict));
    approve("no", Some(second)).await.expect("awaited");
    assert_eq!(chat.result(second).await, "no");
}

async fn sends_arrive_once_and_in_order(client: &Client) {
    const INBOXES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let _inboxes = Chat::start(client, "inbox", append);
    let chat = Chat::start(client, "sender", |job, _message, _effects| async move {
        job.send_after("later", "inbox", "a", "never", DAY).await?;
        for text in ["1", "2", "."] {
            job.sleep(text, Duration::from_millis(1)).await?;
            let sends = INBOXES.map(|to| job.send(format!("{to}/{text}"), "inbox", to, text));
            join_all(sends).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(job.attempt)
    });

    assert!(chat.ask("").await.as_u64() > Some(2), "the sends were replayed");
    for name in INBOXES {
        let inbox = client.session("inbox", name);
        let log = until_async("the last message", async || {
            inbox.state::<String>("log").await.expect("read").filter(|log| log.ends_with('.'))
        });
        assert_eq!(log.await, "12.");
        let open_turns = inbox.info(Linearizable).await.expect("read").open_turns;
        assert_eq!(open_turns, u64::from(name == "a"));
    }
}

async fn cancelled_function_stops_before_the_next_turn(client: &Client) {
    struct NoteOnDrop(Effects);

    impl Drop for NoteOnDrop {
        fn drop(&mut self) {
            self.0.note("stopped");
        }
    }

    let chat = Chat::start(client, "cancel", |job, message, effects| async move {
        job.state().set(&message, &true)?;
        effects.note(&message);
        if message == "hang" {
            let _guard = NoteOnDrop(effects);
            pending::<()>().await;
        }
        job.state().keys().await
    });
    let hung = chat.send("hang").await;
    let next = chat.send("next").await;
    chat.effects.until("hang").await;

    client.cancel_within(hung, Duration::ZERO).await.expect("cancelled");
    assert_eq!(chat.result(next).await, json!(["next"]));
    assert_eq!(chat.effects.list(), "hang stopped next");
}

async fn waiting_for_a_later_turn_is_refused(client: &Client) {
    let session = client.session("own", "one").in_namespace("team");
    let shared = (client.clone(), session.clone());
    let function = move |_job: Job, (): ()| {
        let (client, session) = shared.clone();
        async move {
            let later = session.submit_after(spec("own", "null"), false, DAY).await?;
            let refusal = client.wait(later.id).await.err();
            Ok(refusal.and_then(|error| error.kind()) == Some(ProblemKind::Invalid))
        }
    };

    let turn = session.send(&()).await.expect("sent").id;
    let check = async {
        let result = finished(client, turn).await.result;
        assert_eq!(result, Some(Payload::Inline("true".into())));
    };
    let worker = Worker::new(client.clone()).namespace("team").session("own", function);
    worker.run_until(check).await.expect("a valid token");
}

async fn handle_configures_lists_and_deletes(client: &Client) {
    let settings = SessionSettings::new(Some(600_000), None);
    let session = client.session("unserved", "one").with_settings(settings);
    assert_eq!(session.state::<u8>("any").await.expect("read"), None);

    session.send("hi").await.expect("sent");
    session.configure(SessionSettings::new(None, Some(5_000))).await.expect("configured");
    let listing = Listing { namespace: "default".to_owned(), cursor: None, limit: 10 };
    let page = client.sessions(&listing, Some("unserved"), Linearizable).await.expect("listed");
    let [listed] = &page.sessions[..] else { panic!("{page:?}") };
    assert_eq!((listed.idle_ms, listed.events_ms), (Some(600_000), 5_000));

    let busy = session.delete(false).await.expect_err("an unfinished turn");
    assert_eq!(busy.kind(), Some(ProblemKind::Conflict));
    session.delete(true).await.expect("deleted");
    let gone = session.events(1, true).await.expect_err("a deleted session");
    assert_eq!(gone.kind(), Some(ProblemKind::Compacted));
}

#[tokio::test(flavor = "multi_thread")]
async fn name_of_dots_never_reaches_another_session_or_signal() {
    let namespace = TestNamespace::shared().await;
    let client = namespace.connect();
    let session = |name: &str| client.session("unserved", name).in_namespace(&namespace.name);

    for (name, other) in [(".", "/."), ("..", "/..")] {
        let turn = session(name).send("hi").await.expect("sent").id;
        let deleted = session(other).delete(true).await;
        let signalled = client.signal(turn, other, Bytes::new()).await;

        session(name).info(Linearizable).await.expect("the session is kept");
        for refused in [deleted, signalled] {
            assert_eq!(refused.expect_err(other).kind(), Some(ProblemKind::Invalid));
        }
    }
}
