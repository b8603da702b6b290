//! Clients that stop reading, on the routes that can send over 1 MiB.

use std::fs;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use quorate_types::Digest;
use quorate_types::kv::{KvRead, Revision};
use quorate_types::service::Consistency;
use quorate_types::stream_protocol::{ClientFrame, PROTOCOL, put_frame};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{JoinSet, block_in_place};

use super::workflows::Api;
use crate::harness::{
    Program, TIMEOUT, TestCluster, agent, create_cluster, http, metric, until_async,
};

const MIB: usize = 1 << 20;
/// The budget for responses that the manual states.
const BUDGET: usize = 256 * MIB;
const HELD: &str = "quorate_api_response_bytes";
const SESSION: &str = "/v1/sessions/chat/long";
const LIST: &str = "/v1/sessions/chat/long/state?key=history";

/// A request, as its line, further headers and body. An upgrade's frames take the body's place.
#[derive(Clone, Default)]
struct Download {
    line: String,
    headers: String,
    body: Vec<u8>,
}

impl Download {
    fn get(path: &str) -> Self {
        Self { line: format!("GET {path}"), ..Self::default() }
    }

    fn post(path: &str, body: impl Into<Vec<u8>>) -> Self {
        let body = body.into();
        let headers = format!("content-length: {}\r\n", body.len());
        Self { line: format!("POST {path}"), headers, body }
    }

    /// Sends the request, and reads nothing after the status.
    async fn stall(&self, cluster: &TestCluster) -> (u16, TcpStream) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(4096).expect("a size");
        let address = cluster.urls()[0].trim_start_matches("http://").parse().expect("an address");
        let mut socket = socket.connect(address).await.expect("connected");

        let Self { line, headers, body } = self;
        let head = format!(
            "{line} HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\
             quorate-deadline-ms: 300000\r\n{headers}\r\n",
            cluster.token()
        );
        socket.write_all(&[head.as_bytes(), body].concat()).await.expect("sent");

        let mut start = [0; "HTTP/1.1 200".len()];
        socket.read_exact(&mut start).await.unwrap_or_else(|error| panic!("{line}: {error}"));
        (String::from_utf8_lossy(&start[9..]).parse().expect("a status"), socket)
    }
}

/// The growth of the node's resident memory.
struct Memory {
    pid: u32,
    before: usize,
}

impl Memory {
    fn watch(cluster: &TestCluster) -> Self {
        let pid = cluster.pid(0).expect("a running node");
        fs::write(format!("/proc/{pid}/clear_refs"), "5").expect("the peak is reset");
        Self { pid, before: Self::read(pid, "VmRSS:") }
    }

    fn read(pid: u32, field: &str) -> usize {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("a running node");
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
        line.trim_end_matches("kB").trim().parse::<usize>().expect("a number") << 10
    }

    #[track_caller]
    fn assert_peak_within(&self, bytes: usize) {
        let growth = Self::read(self.pid, "VmHWM:").saturating_sub(self.before);
        eprintln!("the node grew by {} MiB", growth / MIB);
        assert!(growth <= bytes, "the node grew by {} MiB", growth / MIB);
    }
}

async fn stall_all(cluster: &TestCluster, downloads: &[Download]) -> Vec<TcpStream> {
    let stalled = join_all(downloads.iter().map(|download| download.stall(cluster))).await;
    for (download, (status, _socket)) in downloads.iter().zip(&stalled) {
        assert!([101, 200].contains(status), "{}: {status}", download.line);
    }
    stalled.into_iter().map(|(_status, socket)| socket).collect()
}

async fn until_nothing_is_held(cluster: &TestCluster) {
    let is_free = async || (metric(&cluster.client, HELD).await == Some(0)).then_some(());
    until_async("the release of all shares", is_free).await;
}

/// Stores a blob that has no two equal parts, and returns it as a payload.
async fn store_blob(cluster: &TestCluster, mib: usize) -> (Digest, Value) {
    let content = Bytes::from_iter(0..=250).repeat(mib * MIB / 251);
    let stored = cluster.client.put_blob(content.into()).await.expect("stored");
    (stored.sha256, json!({ "blob": stored.sha256, "size": stored.size }))
}

/// Runs a turn for each megabyte of the list `history`, and returns the session's worker.
async fn store_list(cluster: &TestCluster, api: &Api, megabytes: usize) -> Value {
    let worker = api.register("chat", 1).await;
    for turn in 0..megabytes {
        let items = format!("[{turn},\"{}\"]", "x".repeat(1_000_000));
        let stored = cluster.client.put_blob(items.into()).await.expect("stored");
        let append = json!({ "history": { "blob": stored.sha256, "size": stored.size } });
        let events: Vec<Value> =
            (1..=8).map(|seq| json!({ "seq": seq, "data": "x".repeat(30_000) })).collect();

        api.ok(&format!("POST {SESSION}/turns"), json!({})).await;
        let (task, token, _spec) = api.lease(&worker).await;
        let result = json!({ "token": token, "result": "", "append": append, "events": events });
        api.ok(&format!("POST {task}/complete"), result).await;
    }
    worker
}

async fn assert_list_is_whole(cluster: &TestCluster, megabytes: usize) {
    let request = http().get(format!("{}{LIST}", cluster.urls()[0])).bearer_auth(cluster.token());
    let response = request.header("quorate-deadline-ms", "50000").send().await.expect("a response");
    assert_eq!(response.status(), 200);
    assert!(response.bytes().await.expect("a whole body").len() > megabytes * 1_000_000);
}

/// Starts `agent proxy` for a server that answers every request with 8 MiB.
async fn start_large_replies(cluster: &TestCluster) -> (Program, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let head =
        format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", 8 * MIB);
    let response = Bytes::from([head.into_bytes(), vec![b'x'; 8 * MIB]].concat());

    let mut server = JoinSet::new();
    server.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut socket, _client)) = listener.accept().await {
            let response = response.clone();
            connections.spawn(async move {
                socket.read_u8().await?;
                socket.write_all(&response).await?;
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
            });
        }
    });

    let command = format!("agent proxy {url} --capability large --slots 64 -o jsonl");
    let words: Vec<&str> = command.split_whitespace().collect();
    let variables =
        [("QUORATE_URL", &*cluster.urls().remove(0)), ("QUORATE_TOKEN", cluster.token())];
    let mut proxy = Program::start(&words, cluster.path("proxy.log"), &variables);
    block_in_place(|| proxy.json_lines()());
    (proxy, server)
}

async fn downloads_of_keys(cluster: &TestCluster) -> Vec<Download> {
    for key in 0..20 {
        let put = http().put(format!("{}/v1/kv/app/{key}", cluster.urls()[0]));
        let put = put.bearer_auth(cluster.token()).body("x".repeat(60_000));
        assert!(put.send().await.expect("a response").status().is_success());
    }

    let frames = |count| {
        let mut frames = BytesMut::new();
        for id in 0..count {
            let (namespace, prefix) = ("default".to_owned(), "app/".to_owned());
            let reads = vec![KvRead::Range { namespace, prefix, cursor: None, limit: 100 }];
            let consistency = Consistency::Linearizable;
            let read = ClientFrame::Read { header: (id, 300_000), reads, consistency };
            put_frame(&mut frames, &read).expect("a short frame");
        }
        frames.to_vec()
    };
    let headers = format!("connection: upgrade\r\nupgrade: {PROTOCOL}\r\n");

    vec![
        Download::get("/v1/kv?prefix=app/"),
        Download::get(&format!("/v1/kv:watch?prefix=app/&after={}", Revision::default())),
        Download { headers, body: frames(32), ..Download::get("/v1/stream") },
        Download::post("/v1/stream", frames(1)),
    ]
}

async fn downloads_of_tasks(api: &Api, result: &Value) -> Vec<Download> {
    let worker = api.register("work", 1).await;
    let mut ids = Vec::new();
    for _task in 0..20 {
        let spec = json!({ "capabilities": ["work"], "input": "x".repeat(60_000) });
        ids.push(api.ok("POST /v1/tasks", spec).await["id"].take());
        let (task, token, _spec) = api.lease(&worker).await;
        api.ok(&format!("POST {task}/complete"), json!({ "token": token, "result": result })).await;
    }

    vec![
        Download::get("/v1/tasks"),
        Download::get(&format!("/v1/tasks/{}/output", ids[0].as_str().expect("an id"))),
        Download::post("/v1/tasks:wait", json!({ "ids": ids }).to_string()),
    ]
}

async fn downloads_of_session(api: &Api, worker: &Value) -> Vec<Download> {
    let timeouts = json!({ "timeouts": { "heartbeat_ms": 300_000 } });
    api.ok(&format!("POST {SESSION}/turns"), timeouts).await;
    let (turn, token, _spec) = api.lease(worker).await;
    let step = |nth| json!({ "name": format!("step {nth}"), "value": "x".repeat(60_000) });
    let entries: Vec<Value> = (0..16).map(step).collect();
    api.ok(&format!("POST {turn}/journal"), json!({ "token": token, "entries": entries })).await;

    vec![
        Download::get(LIST),
        Download::get(&format!("{turn}/state?key=history&token={token}")),
        Download::get(&format!("{turn}/journal")),
        Download::get(&format!("{SESSION}/events")),
    ]
}

/// Spreads `readers` over the routes, and checks the node's memory and its other work.
async fn stall_everywhere(readers: usize, blob_mib: usize, list_megabytes: usize) {
    let agents = vec![vec![agent("echo", "dev-echo", 16)]];
    let cluster = TestCluster::launch(|dir| create_cluster(dir, 1, agents)).await;
    let api = Api::at(&cluster, 0);
    let (digest, blob) = store_blob(&cluster, blob_mib).await;
    let _large = start_large_replies(&cluster).await;
    api.ok("POST /v1/call/echo", json!("the agent has started")).await;

    let arguments =
        json!({ "source": "reply", "id": digest, "path": "/reply", "bytes_max": 1 << 30 });
    let params = json!({ "name": "read_more", "arguments": arguments });
    let tool = json!({ "jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params });
    let mut routes = vec![
        Download::get(&format!("/v1/blobs/{digest}")),
        Download::post("/mcp", tool.to_string()),
        Download::post("/v1/call/echo", vec![b'x'; MIB]),
        Download::post("/v1/call/large?stream=true", ""),
        Download::get("/v1/http/large/"),
    ];
    routes.extend(downloads_of_keys(&cluster).await);
    routes.extend(downloads_of_tasks(&api, &blob).await);
    let worker = store_list(&cluster, &api, list_megabytes).await;
    routes.extend(downloads_of_session(&api, &worker).await);

    // A node writes one backup at a time.
    let mut downloads = vec![Download::get("/v1/cluster/backup")];
    assert!(readers > routes.len(), "every route gets a reader");
    downloads.extend(routes.into_iter().cycle().take(readers - 1));

    let memory = Memory::watch(&cluster);
    let other_work = async {
        let holds = async || (metric(&cluster.client, HELD).await? > 0).then_some(());
        until_async("a share of the budget", holds).await;

        api.ok("PUT /v1/kv/other/key", json!("value")).await;
        api.ok("POST /v1/tasks", json!({ "capabilities": ["other"] })).await;
        assert_eq!(api.ok("POST /v1/call/echo", json!("hello")).await, "hello");
        assert_eq!(Digest::of(&cluster.client.get_blob(digest).await.expect("the blob")), digest);
        assert_list_is_whole(&cluster, list_megabytes).await;
    };
    let (stalled, ()) = tokio::join!(stall_all(&cluster, &downloads), other_work);
    let held = metric(&cluster.client, HELD).await.expect("a gauge");
    assert!(held <= BUDGET as u64, "responses hold {held} bytes");
    memory.assert_peak_within(BUDGET);

    drop(stalled);
    until_nothing_is_held(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_stalled_reader_on_each_route_delays_nothing() {
    stall_everywhere(17, 2, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn two_hundred_stalled_readers_stay_within_the_budget() {
    stall_everywhere(200, 24, 12).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forty_slow_clients_get_a_large_blob_from_disk() {
    let cluster = TestCluster::of(1).await;
    let (digest, _blob) = store_blob(&cluster, 24).await;

    let memory = Memory::watch(&cluster);
    let downloads = vec![Download::get(&format!("/v1/blobs/{digest}")); 40];
    let _stalled = stall_all(&cluster, &downloads).await;

    memory.assert_peak_within(BUDGET / 4);
    assert_eq!(metric(&cluster.client, HELD).await, Some(0));
    assert_eq!(Digest::of(&cluster.client.get_blob(digest).await.expect("the blob")), digest);
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_that_is_damaged_during_its_download_never_looks_whole() {
    let cluster = TestCluster::of(1).await;
    let (digest, blob) = store_blob(&cluster, 8).await;
    let download = Download {
        headers: "connection: close\r\n".to_owned(),
        ..Download::get(&format!("/v1/blobs/{digest}"))
    };
    let (_status, mut socket) = download.stall(&cluster).await;

    let name = digest.to_string();
    let file = cluster.path(&format!("node-1/data/blobs/{}/{}", &name[..2], name));
    let mut content = fs::read(&file).expect("the blob's file");
    content[7 * MIB] ^= 1;
    let mut file = fs::File::options().write(true).open(file).expect("writable");
    std::io::Write::write_all(&mut file, &content).expect("written");

    // The connection may end with a close or with a reset.
    let mut received = Vec::new();
    socket.read_to_end(&mut received).await.ok();
    assert!((received.len() as u64) < blob["size"].as_u64().expect("a size"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn sixty_slow_readers_of_a_long_list_stay_within_the_budget() {
    let cluster = TestCluster::of(1).await;
    store_list(&cluster, &Api::at(&cluster, 0), 12).await;

    let memory = Memory::watch(&cluster);
    let stalled = stall_all(&cluster, &vec![Download::get(LIST); 60]).await;
    assert_list_is_whole(&cluster, 12).await;
    memory.assert_peak_within(BUDGET);

    drop(stalled);
    until_nothing_is_held(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn stalled_backup_holds_up_neither_compaction_nor_the_next_backup() {
    let cluster = TestCluster::of(1).await;
    let (_digest, blob) = store_blob(&cluster, 24).await;
    let spec = json!({ "capabilities": ["work"], "input": blob });
    Api::at(&cluster, 0).ok("POST /v1/tasks", spec).await;
    let _stalled = stall_all(&cluster, &[Download::get("/v1/cluster/backup")]).await;

    let send_timeout = Duration::from_secs(60);
    let compaction = tokio::time::timeout(send_timeout + TIMEOUT, cluster.client.compact()).await;
    assert!(compaction.expect("the backup is given up").expect("a compaction").complete);
    cluster.run(&format!("cluster backup {}", cluster.path("next.backup").display()));
}
