//! Agents that use WASI, in every shape.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_types::http_egress::{EgressError, EgressErrorKind, EgressRequest, EgressResponse};
use quorate_types::progress::{AgentUpdate, Listener};
use quorate_types::service::{BorrowedFuture, ReplyFuture, Source};
use quorate_types::{Digest, Payload, RequestError};
use quorate_wasm::{
    AdmitError, AgentComponent, AgentEnv, AgentFault, AgentHost, AgentInstance, AgentLimits,
    AgentSettings, Grant, Grants, Level, Work,
};

use crate::agents::work;
use crate::guests::text;
use crate::guests::wasi::Probe::{self, Agent, Command, Handler, Module};

pub(crate) const SHAPES: [Probe; 4] = [Module, Command, Handler, Agent];
const COMPONENTS: [Probe; 3] = [Command, Handler, Agent];
const SECRET: &str = "first-line\nsecond-line";

pub(crate) static HOST: LazyLock<AgentHost> = LazyLock::new(|| {
    AgentHost::new(AgentLimits::hot().for_slots(32), crate::shared_cache()).unwrap()
});

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) lines: Mutex<Vec<(Level, String)>>,
    requests: Mutex<Vec<EgressRequest>>,
}

impl AgentEnv for Node {
    fn now_ms(&self) -> u64 {
        1_234_567
    }

    fn log(&self, level: Level, text: &str) {
        self.lines.lock().push((level, text.to_owned()));
    }

    fn variables(&self) -> Vec<(String, String)> {
        vec![("KEY".into(), SECRET.into())]
    }

    fn secret_values(&self) -> Vec<String> {
        vec![SECRET.into()]
    }

    fn read_blob(&self, _digest: Digest) -> ReplyFuture<Result<Bytes, RequestError>> {
        Box::pin(async { Ok(vec![b'a'; 2 << 20].into()) })
    }

    fn send_http(
        &self,
        request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        let body = match request.url.as_str() {
            "http://small.test/path" => Ok(Repeated("pong".into(), 1)),
            "http://large.test/path" => Ok(Repeated(vec![0; 64 << 10].into(), usize::MAX)),
            other => Err(EgressErrorKind::Denied.because(format!("{other} is not allowed"))),
        };
        self.requests.lock().push(request);
        Box::pin(async {
            Ok(EgressResponse { status: 200, headers: Vec::new(), body: Box::new(body?) })
        })
    }
}

/// A body that repeats a chunk so many times.
struct Repeated(Bytes, usize);

impl Source<Result<Bytes, EgressError>> for Repeated {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(async {
            self.1 = self.1.checked_sub(1)?;
            Some(Ok(self.0.clone()))
        })
    }
}

pub(crate) struct Guest {
    probe: Probe,
    pub(crate) instance: AgentInstance,
    pub(crate) node: Arc<Node>,
}

impl Guest {
    pub(crate) fn start(probe: Probe, grants: Grants) -> Self {
        Self::of(probe, &HOST.admit(&probe.bytes(), grants).unwrap())
    }

    pub(crate) fn of(probe: Probe, component: &Arc<AgentComponent>) -> Self {
        let node = Arc::new(Node::default());
        Self { probe, instance: component.start(Arc::clone(&node) as _, 7), node }
    }

    pub(crate) fn with(self, settings: impl Into<Arc<AgentSettings>>) -> Self {
        Self { instance: self.instance.with_settings(settings.into()), ..self }
    }

    pub(crate) async fn answer(&mut self, input: &'static str) -> String {
        match self.instance.handle(work(input)).await {
            Ok(Payload::Inline(bytes)) => String::from_utf8(bytes.into()).unwrap(),
            other => panic!("{:?} {input}: {other:?}", self.probe),
        }
    }

    /// Expects a failure with this text, which leaves the next work unharmed.
    pub(crate) async fn fails(&mut self, input: &'static str, fragment: &str) -> AgentFault {
        let fault = self.instance.handle(work(input)).await.map(drop).expect_err(input);
        assert!(fault.to_string().contains(fragment), "{:?} {input}: {fault}", self.probe);
        assert_eq!(self.answer("next").await, "NEXT");
        fault
    }
}

/// Runs one work item, and returns its result with the updates that came before it.
pub(crate) async fn run_listening(
    instance: &mut AgentInstance,
    work: Work,
) -> (Result<Payload, AgentFault>, Vec<AgentUpdate>) {
    let updates = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&updates);
    let listener: Listener = Arc::new(move |update| {
        recorded.lock().push(update);
        Ok(())
    });

    let result = instance.handle_with_listener(work, Some(listener)).await;
    (result, std::mem::take(&mut updates.lock()))
}

#[tokio::test]
async fn ordinary_code_sees_the_node_and_not_the_machine() {
    for probe in SHAPES {
        let mut guest = Guest::start(probe, Grants::ALL);
        assert_eq!(guest.answer("now").await, "1234567");
        assert_eq!(guest.answer("sleep 1").await, "awake");
        assert_eq!(guest.answer("env KEY").await, SECRET);
        assert_eq!(guest.answer("env PATH").await, "unset");
        guest.fails("open Cargo.toml", "NotFound").await;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = format!("connect {}", listener.local_addr().unwrap()).leak();
        guest
            .fails(connect, if probe == Module { "Unsupported" } else { "PermissionDenied" })
            .await;
    }
}

#[tokio::test]
async fn standard_output_is_the_result_of_a_command_and_otherwise_logged() {
    let (out, err) = ((Level::Info, "out a".to_owned()), (Level::Warn, "err a".to_owned()));
    for probe in SHAPES {
        let settings = Arc::new(AgentSettings::default());
        let mut guest = Guest::start(probe, Grants::ALL).with(Arc::clone(&settings));
        let answer = guest.answer("print a").await;

        // A handler can outlast its response, and a line without a newline is logged when it ends.
        settings.background_ended().await;
        let found = (answer, guest.node.lines.lock().clone());
        match probe {
            Module | Command => assert_eq!(found, ("out a\n".into(), vec![err.clone()])),
            Handler
            | Agent
            | Probe::Policy
            | Probe::Balancer
            | Probe::Standard
            | Probe::Sockets
            | Probe::Traced => {
                assert_eq!(found, (String::new(), vec![out.clone(), err.clone()]))
            }
        }
    }
}

#[tokio::test]
async fn panic_has_its_message_and_line_but_no_secret() {
    for probe in SHAPES {
        let mut guest = Guest::start(probe, Grants::ALL);
        guest.answer("print earlier").await;
        let fault = guest.fails("panic out of cheese", "out of cheese").await;
        assert!(!fault.is_crash(), "{fault}");
        assert!(
            fault.to_string().contains("src/lib.rs:") && !fault.to_string().contains("earlier")
        );
        let fault = guest.fails("leak KEY", "cannot use [redacted]").await;
        let all = format!("{fault} {:?}", guest.node.lines.lock());
        assert!(!all.contains("-line"), "{all}");
    }
}

#[tokio::test]
async fn random_numbers_differ_between_instances_and_calls() {
    for probe in SHAPES {
        let input = if probe == Module { "hash" } else { "random" };
        let [mut one, mut other] = [(); 2].map(|()| Guest::start(probe, Grants::ALL));
        let first = one.answer(input).await;
        assert_ne!(first, one.answer(input).await);
        assert_ne!(first, other.answer(input).await);
    }
}

#[tokio::test]
async fn wasi_needs_the_same_grants() {
    for probe in SHAPES {
        let mut guest = Guest::start(probe, Grants::NONE);
        assert_eq!(guest.answer("now").await, "0");
        assert_eq!(guest.answer("sleep 1").await, "awake");
        guest.fails("sleep 2", "need the grant `clock`").await;
        guest.fails(if probe == Module { "hash" } else { "random" }, "grant `random`").await;
        guest.fails("panic unlogged", "unlogged").await;
        assert_eq!(*guest.node.lines.lock(), []);
        if probe != Module {
            guest.fails("post small.test", "HttpRequestDenied").await;
            assert!(guest.node.lines.lock()[0].1.contains("grant `http`"));
            assert!(guest.node.requests.lock().is_empty());
        }
    }
}

#[tokio::test]
async fn outgoing_requests_go_through_the_node() {
    for probe in COMPONENTS {
        let mut guest = Guest::start(probe, Grants::from_iter([Grant::Http]));
        assert_eq!(guest.answer("post small.test:80").await, "pong");
        let sent = guest.node.requests.lock().remove(0);
        assert_eq!((&*sent.method, &*sent.body), ("POST", &b"ping"[..]));
        let [own, (added, _context)] = &sent.headers[..] else { panic!("{:?}", sent.headers) };
        assert_eq!((own, &**added), (&("x-probe".to_owned(), "1".into()), "traceparent"));
        guest.fails(format!("post {}", "a".repeat(20_000)).leak(), "invalid request").await;
        guest.fails("post other.test", "HttpRequestDenied").await;
        assert!(guest.node.lines.lock()[0].1.contains("other.test/path is not allowed"));
    }
}

#[tokio::test]
async fn instance_that_never_frees_responses_is_replaced_in_time() {
    for (input, calls) in [("forget small.test", 1_100), ("forget large.test", 300)] {
        let mut guest = Guest::start(Agent, Grants::ALL);
        for _call in 0..calls {
            assert_eq!(guest.answer(input).await, "200");
        }
        assert!((2..=5).contains(&guest.instance.instantiations()));
    }
}

#[tokio::test]
async fn leaked_subscriptions_do_not_fill_the_table() {
    assert_eq!(Guest::start(Command, Grants::ALL).answer("subscribe 20000").await, "true");
}

#[tokio::test]
async fn greedy_guest_harms_only_its_attempt() {
    for probe in SHAPES {
        let mut guest = Guest::start(probe, Grants::ALL);
        let late = guest.instance.handle(Work { deadline_ms: 100, ..work("sleep 3600000") }).await;
        assert_eq!(late, Err(AgentFault::Deadline(100)));
        guest.fails("grow", "memory limit of 64 MiB").await;
        if matches!(probe, Module | Command) {
            guest.fails("flood 2000", "output: it exceeds the limit of 64 MiB").await;
        } else {
            guest.answer("flood 120").await;
            let lines = guest.node.lines.lock();
            assert!(lines.len() == 100 && lines.iter().all(|(_, text)| text.len() <= 8 << 10));
        }
    }
}

#[tokio::test]
async fn exit_status_decides() {
    let mut module = Guest::start(Module, Grants::ALL);
    assert_eq!(module.answer("exit 0").await, "");
    assert!(module.fails("exit 200", "exit status 200").await.is_retryable());
    assert!(!module.fails("exit 65", "exit status 65").await.is_retryable());
    assert_eq!(module.fails("exit 75", "").await, AgentFault::Unavailable(1_000));
    let mut command = Guest::start(Command, Grants::ALL);
    assert_eq!(command.answer("exit 0").await, "");
    command.fails("exit 1", "exit status 1").await;
}

#[tokio::test]
async fn response_status_decides() {
    let mut handler = Guest::start(Handler, Grants::ALL);
    let request = Work { capability: "a b?".into(), ..work("request") };
    let seen = handler.instance.handle(request).await;
    assert_eq!(seen, Ok(Payload::Inline("/a%20b%3F text/plain w1".into())));
    assert_eq!(handler.answer("status 201").await, "STATUS 201");
    assert!(
        !handler.fails("status 404", "STATUS 404 | the handler answered 404").await.is_retryable()
    );
    assert!(handler.fails("status 500", "answered 500").await.is_retryable());
    assert_eq!(handler.fails("status 429", "").await, AgentFault::Unavailable(7_000));
    for (input, delay_ms) in [
        ("retry 0", 0),
        ("retry 3600", 3_600_000),
        ("retry Thu, 01 Jan 1970 01:00:00 GMT", 3_600_000 - 1_234_567),
        ("retry Thu, 01 Jan 1970 00:00:00 GMT", 0),
        ("retry soon", 1_000),
    ] {
        assert_eq!(handler.fails(input, "").await, AgentFault::Unavailable(delay_ms));
    }
    handler.fails("silent", "sent no response").await;
    handler.fails("cut", "response is incomplete").await;
}

#[tokio::test]
async fn program_gets_blobs_as_bytes_and_need_not_read_them() {
    let large =
        Work { input: Payload::Blob { digest: Digest::default(), size: 2 << 20 }, ..work("") };
    for probe in [Module, Command, Handler] {
        let mut guest = Guest::start(probe, Grants::NONE);
        assert_eq!(guest.answer("env QUORATE_WORK_ID").await, "w1");
        let result = guest.instance.handle(large.clone()).await.unwrap();
        assert!(result == Payload::Inline(vec![b'A'; 2 << 20].into()));
        assert_eq!(guest.instance.instantiations(), 2);
    }
    let deaf = HOST
        .admit_named(&text(r#"(module (func (export "_start")))"#), Grants::NONE, "deaf")
        .unwrap();
    assert_eq!(deaf.descriptor().capabilities.names(), ["deaf"]);
    let result = deaf.start(Arc::new(Node::default()), 1).handle(large).await;
    assert_eq!(result, Ok(Payload::Inline(Bytes::new())));
}

/// Go's runtime and its `syscall` package each import `fd_write`.
#[test]
fn module_may_repeat_an_import_and_is_cached() {
    let import = r#"(import "wasi_snapshot_preview1" "proc_exit" (func (param i32)))"#;
    let module = text(&format!(r#"(module {import} {import} (func (export "_start")))"#));
    let folder = tempfile::tempdir().unwrap();
    for from_disk in [0, 1] {
        let cache = quorate_wasm::CompileCache::open(&folder.path().join("cache")).unwrap();
        let host = AgentHost::new(AgentLimits::trial(), Some(cache.into())).unwrap();
        assert!(host.admit(&module, Grants::NONE).unwrap().is_program());
        assert_eq!(host.compiles().from_disk, from_disk);
    }
}

#[test]
fn other_shapes_are_refused_with_the_reason() {
    let sleeps = r#"(module
        (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
        (memory (export "memory") 1) (data (i32.const 28) "\ff") (start $sleep) (func (export "_start"))
        (func $sleep (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128)))))"#;
    for (source, fragment) in [
        (
            r#"(component (instance $i) (export "a:b/c" (instance $i)))"#,
            "`wasi:http/incoming-handler@0.2` (it exports `a:b/c`)",
        ),
        (
            r#"(component (instance $i) (export "wasi:cli/run@0.3.0" (instance $i)))"#,
            "uses `wasi:cli/run@0.3.0`, and WASI 0.3 is not supported; build it for WASI 0.2",
        ),
        (r#"(module (import "gojs" "f" (func)) (func (export "_start")))"#, "imports `gojs`"),
        (r#"(module (func (export "_start") (param i32)))"#, "`_start`"),
        ("(module)", &AdmitError::CoreModule.to_string()),
        (sleeps, "blocked on a host function"),
    ] {
        let error = HOST.admit(&text(source), Grants::ALL).err().unwrap().to_string();
        assert!(error.contains(fragment), "{error}");
    }
}
