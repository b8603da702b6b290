//! The `/metrics` page of a real in-process node.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use quorate_node::{Node, NodeConfig, new_key, peer_id_of};
use quorate_types::service::Consistency;
use quorate_types::view::CallSpec;
use quorate_types::{Faults, Reply, Request, Submission, TaskSpec};

fn secret(file: &Path, text: &str) {
    std::fs::write(file, text).expect("writable");
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600)).expect("I/O");
}

/// Starts a single-node cluster that hosts a search agent.
async fn start(dir: &Path) -> Node {
    if !dir.join("key").exists() {
        secret(&dir.join("key"), &new_key());
        secret(&dir.join("token"), "0123456789abcdef");
    }
    let key = std::fs::read_to_string(dir.join("key")).expect("written");
    let text = format!(
        r#"
        cluster = {{ id = "c" }}
        api = {{ listen = "127.0.0.1:0", token_file = "token" }}
        [node]
        id = 1
        data_dir = "data"
        key_file = "key"
        listen = "127.0.0.1:0"
        [[member]]
        id = 1
        name = "one"
        peer = "{}"
        address = "127.0.0.1:1"
        [[agent]]
        name = "searcher"
        plugin = "code-searcher"
        "#,
        peer_id_of(&key).expect("a key")
    );
    let file = dir.join("node.toml");
    std::fs::write(&file, text).expect("writable");
    let config = NodeConfig::read(&file).expect("a backup");
    let node = Node::start(&config, &Faults::none(), None).await.expect("started");
    let ready = async {
        while node.service().ready().is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), ready).await.expect("ready");
    node
}

/// Samples by name and labels; every one must belong to a family with help and type.
fn samples(page: &str) -> BTreeMap<String, f64> {
    let mut kinds = BTreeMap::new();
    let mut helped = Vec::new();
    let mut samples = BTreeMap::new();
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').expect("a name and a text");
            assert!(help.ends_with('.'), "{help}");
            assert!(!helped.contains(&name.to_owned()), "{name} has its family twice");
            helped.push(name.to_owned());
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').expect("a name and a kind");
            assert_eq!(helped.last().map(String::as_str), Some(name), "help comes first");
            kinds.insert(name.to_owned(), kind.to_owned());
        } else {
            let (sample, value) = line.rsplit_once(' ').expect("a sample and its value");
            let name = sample.split('{').next().expect("a name");
            let histogram = ["_bucket", "_sum", "_count"]
                .iter()
                .find_map(|suffix| kinds.get(name.strip_suffix(suffix)?))
                .filter(|kind| *kind == "histogram");
            let kind = kinds.get(name).or(histogram);
            let kind = kind.unwrap_or_else(|| panic!("`{line}` has no family"));
            assert_eq!(name.ends_with("_total"), kind == "counter", "{line}");
            samples.insert(sample.to_owned(), value.parse().expect("a number"));
        }
    }
    samples
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_subsystem_exports_well_formed_metrics() {
    let dir = tempfile::tempdir().expect("a folder");
    let node = start(dir.path()).await;
    let api = node.service();
    let before = samples(&api.metrics());
    let spec = TaskSpec { capabilities: vec!["nobody".to_owned()], ..TaskSpec::default() };
    let submit = Request::Submit(vec![Submission::new(spec, (1, 1, 1))]);
    let Ok(Reply::Submitted(answers)) = api.request(submit, 60_000).await else {
        panic!("it leads by itself")
    };
    let id = answers[0].as_ref().expect("the task is valid").id;
    api.request(Request::Task(id, Consistency::Linearizable), 60_000).await.expect("present");
    let call = CallSpec {
        namespace: "default".to_owned(),
        capabilities: vec!["code-search".to_owned()],
        content_type: String::new(),
        body: bytes::Bytes::from_static(b"no query"),
        deadline_ms: 60_000,
        idempotent: true,
        trace: quorate_types::TraceId(1),
        parent: None,
        key: None,
        broadcast: None,
        hints: None,
        http: None,
    };
    let ended = api.call(call).next().await.expect("an end");
    assert!(ended.is_err(), "the agent rejects an invalid query");

    let after = samples(&api.metrics());
    let grew = |name: &str| after[name] - before[name];
    assert!(grew("quorate_log_syncs_total") >= 1.0, "a submit is fsynced");
    assert!(grew("quorate_fsync_seconds_count") >= 1.0);
    assert!(after["process_open_fds"] > 0.0 && after["process_start_time_seconds"] > 1e9);
    assert!(grew("quorate_log_written_bytes_total") > 0.0);
    assert!(grew("quorate_raft_committed_index{group=\"g0\"}") >= 1.0);
    assert!(grew("quorate_calls_total") == 1.0);
    let of_versions = |name: &str| -> Vec<(&str, f64)> {
        let of =
            after.iter().filter_map(|(sample, value)| Some((sample.strip_prefix(name)?, *value)));
        of.collect()
    };
    assert_eq!(of_versions("quorate_policy_decisions_total"), [("{epoch=\"e0\"}", 1.0)]);
    for sample in [
        "quorate_policy_failures_total{policy=\"peak-ewma\",kind=\"deadline\"}",
        "quorate_policy_fallbacks_total{policy=\"peak-ewma\"}",
        "quorate_transport_frames_sent_total{lane=\"append\"}",
        "quorate_transport_frames_dropped_total{lane=\"call\",reason=\"full\"}",
        "quorate_transport_redials_total",
        "quorate_transport_strangers_refused_total",
    ] {
        assert_eq!(after[sample], 0.0, "{sample}");
    }
    let compiled = |samples: &BTreeMap<String, f64>, engine: &str, from: &str| {
        let engine = format!("engine=\"{engine}\",from=\"{from}\"");
        samples[&format!("quorate_component_compiles_total{{{engine}}}")]
    };
    assert_eq!(compiled(&after, "policy", "compiler"), 1.0, "the first policy");
    assert_eq!(compiled(&after, "agent", "compiler"), 1.0, "the searcher");
    // A service handle keeps the data directory locked.
    drop(api);
    node.stop().await;

    let again = start(dir.path()).await;
    let warm = samples(&again.service().metrics());
    for engine in ["policy", "agent"] {
        assert_eq!(compiled(&warm, engine, "disk"), 1.0, "{engine}: cached by the previous run");
        assert_eq!(compiled(&warm, engine, "compiler"), 0.0, "{engine}");
    }
    again.stop().await;
}
