//! Runs the manual's Rust handlers, and its worker that has no client library.

use std::error::Error;
use std::time::Duration;

use quorate_client::{EventJson as _, Job, JobError, StepOptions, Worker};
use quorate_types::task_event::{TaskEvent, TaskEventKind};
use quorate_types::{Payload, TaskSpec};

use super::chat::Reader;
use super::flow::{Setup, spec};
use crate::harness::{Program, TestCluster, TestNamespace, finished, write_file};
use crate::manual::code_block;
use crate::mounts::has_programs;

const HTTP_WORKER: &str = include_str!("../../../docs/reference/worker-protocol.md");
const RUST_CLIENT: &str = include_str!("../../../docs/guides/rust-client.md");

/// Compiles code, and fails the test unless the page has the same code.
macro_rules! from_page {
    ($page:ident: $($code:tt)*) => {
        assert_on_page($page, stringify!($($code)*));
        $($code)*
    };
}

#[track_caller]
fn assert_on_page(page: &str, code: &str) {
    let compact = |text: &str| text.split_whitespace().collect::<String>();
    assert!(compact(page).contains(&compact(code)), "the page no longer has this code: {code}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_worker_shouts() {
    const HANDLER: &str =
        r#"task("shout", |job: Job| async move { Ok(job.text()?.to_uppercase()) })"#;
    assert_on_page(RUST_CLIENT, HANDLER);

    let namespace = TestNamespace::shared().await;
    let client = namespace.connect();
    let worker = Worker::new(client.clone()).namespace(&namespace.name);
    let worker = worker.task("shout", |job: Job| async move { Ok(job.text()?.to_uppercase()) });

    let check = async {
        let task = TaskSpec { namespace: namespace.name.clone(), ..spec("shout", "hello") };
        let id = client.submit(task).await.expect("submitted").id;
        assert_eq!(finished(&client, id).await.result, Some(Payload::Inline("HELLO".into())));
    };
    worker.run_until(check).await.expect("a clean exit");
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_order_ships_and_waits_for_approval() {
    async fn charge_card(key: &str) -> Result<String, JobError> {
        Ok(format!("charged {key}"))
    }
    async fn refund(charge: &str) -> Result<String, JobError> {
        Ok(format!("refunded {charge}"))
    }
    from_page! { RUST_CLIENT:
        async fn order(job: Job) -> Result<String, JobError> {
            let key = job.key("charge")?;
            let charge: String = job.step("charge", || charge_card(&key)).await?;
            let mut parts = Vec::new();
            for (i, item) in job.json::<Vec<String>>()?.into_iter().enumerate() {
                parts.push(job.spawn(format!("ship/{i}"), "ship", item)?);
            }
            job.all(&parts).await?;
            if job.signal_within("approval", Duration::from_secs(86_400)).await?.is_none() {
                return job.step("refund", || refund(&charge)).await;
            }
            job.sleep("cool-off", Duration::from_secs(3600)).await?;
            Ok("done".to_owned())
        }
    }

    let setup = Setup::start(|job, _effects| order(job)).await;
    let shipper = Worker::new(setup.client.clone()).namespace(&setup.namespace.name);
    let shipper = shipper.task("ship", |job: Job| async move { Ok(job.data) });

    let check = async {
        let id = setup.submit(r#"["book", "pen"]"#).await;
        setup.suspended_on(id, "approval").await;
        setup.signal(id, "approval", "yes").await;
        setup.suspended_on(id, "cool-off").await;
    };
    shipper.run_until(check).await.expect("a clean exit");
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_chat_streams_and_remembers() {
    from_page! { RUST_CLIENT:
        async fn chat(job: Job, message: String) -> Result<String, JobError> {
            let reply = job.step("model", || async {
                let reply = message.to_uppercase();
                reply.split_inclusive(' ').try_for_each(|word| job.emit(word))?;
                Ok(reply)
            }).await?;

            job.state().append("history", &message)?;
            job.state().append("history", &reply)?;
            Ok(reply)
        }
    }
    async fn render(job: Job) -> Result<String, JobError> {
        from_page! { RUST_CLIENT:
            job.step("render", || async {
                let emitter = job.emitter()?;
                tokio::task::spawn_blocking(move || emitter.emit("page 1")).await?
            }).await?;
        }
        Ok(String::new())
    }

    let cluster = TestCluster::of(1).await;
    let client = cluster.connect();
    let worker = Worker::new(client.clone()).session("chat", chat).task("render", render);

    let check = async || -> Result<(), Box<dyn Error>> {
        from_page! { RUST_CLIENT:
            let chat = client.session("chat", "customer-42");
            let turn = chat.send("hello there").await?.id;

            let mut shown: Vec<TaskEvent> = Vec::new();
            let mut events = client.task_events(turn, 0, true).await?;
            while let Some(event) = events.next().await.transpose()? {
                if event.kind == TaskEventKind::Data {
                    println!("{}", event.json::<String>()?);
                    shown.push(event);
                } else {
                    shown.retain(|earlier| !event.drops(earlier.offset));
                }
            }

            let history: Option<Vec<String>> = chat.state("history").await?;
        }
        let words: Result<Vec<String>, _> = shown.iter().map(TaskEvent::json).collect();
        assert_eq!(words?, ["HELLO ", "THERE"]);
        assert_eq!(history.expect("a history"), ["hello there", "HELLO THERE"]);

        let id = client.submit(spec("render", "")).await?.id;
        let first = client.task_events(id, 0, true).await?.next().await.expect("an event")?;
        assert_eq!(first.json::<String>()?, "page 1");
        Ok(())
    };
    worker.run_until(async { check().await.expect("no error") }).await.expect("a clean exit");
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_support_answers_with_the_words_before_a_stop() {
    async fn pay(_key: &str) -> Result<String, JobError> {
        Ok("receipt".to_owned())
    }
    async fn ask(job: &Job, message: &str) -> Result<String, JobError> {
        message.split_inclusive(' ').try_for_each(|word| job.emit(word))?;
        std::future::pending().await
    }
    from_page! { RUST_CLIENT:
        async fn support(job: Job, message: String) -> Result<String, JobError> {
            let key = job.key("pay")?;
            let receipt: String = job.step("pay", || pay(&key)).await?;
            job.state().set("paid", &receipt)?;
            job.state().save().await?;

            let options = StepOptions::default().interruptible();
            match job.step_with("model", options, || ask(&job, &message)).await {
                Err(stop) if stop.is_cancelled() => Ok(stop.events::<String>()?.concat()),
                answer => answer,
            }
        }
    }

    let cluster = TestCluster::of(1).await;
    let client = cluster.connect();
    let worker = Worker::new(client.clone()).session("chat", support);

    let check = async || -> Result<(), Box<dyn Error>> {
        let chat = client.session("chat", "customer-42");
        let turn = chat.send("so far").await?.id;
        Reader::of(&client, turn).await.until(&["so ", "far"]).await;

        from_page! { RUST_CLIENT:
            let stopped = client.session("chat", "customer-42").stop(None).await?;
        }
        assert_eq!(stopped, Some(turn));
        let result = finished(&client, turn).await.result;
        assert_eq!(result, Some(Payload::Inline(r#""so far""#.into())));
        assert_eq!(chat.state("paid").await?, Some("receipt".to_owned()));
        Ok(())
    };
    worker.run_until(async { check().await.expect("no error") }).await.expect("a clean exit");
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_without_a_library_serves_small_and_large_inputs() {
    if !has_programs(&["python3"]) {
        return;
    }
    let cluster = TestCluster::of(1).await;
    let source = code_block(HTTP_WORKER, "python", "def renew");
    let file = write_file(cluster.dir(), "worker.py", source.as_bytes());
    let url = cluster.urls().remove(0);
    let variables = [("QUORATE_URL", url.as_str()), ("QUORATE_TOKEN", cluster.token())];
    let _worker = Program::start_program("python3", &[&file], cluster.path("log"), &variables);

    cluster.exits("task submit --capability upper --input hello --wait", 0, &["HELLO"]);

    let blob = cluster.client.put_blob(vec![b'a'; 100_000].into()).await.expect("stored");
    let input = Payload::Blob { digest: blob.sha256, size: blob.size };
    let task = cluster.client.submit(TaskSpec { input, ..spec("upper", "") }).await;
    let result = finished(&cluster.client, task.expect("submitted").id).await.result;
    let digest = quorate_types::Digest::of(&[b'A'; 100_000]);
    assert_eq!(result, Some(Payload::Blob { digest, size: 100_000 }));
}
