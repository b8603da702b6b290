//! The metrics of a cluster, and the files in `host/deploy/monitoring`, checked by `promtool`.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_client::CallRequest;
use quorate_types::{TaskSpec, TaskState};
use serde_json::{Value, json};

use crate::harness::{
    self, TIMEOUT, agent, client, create_sharded_cluster, start_all, until_async,
};
use crate::{guests, mounts};

const DASHBOARD: &str = include_str!("../../../host/deploy/monitoring/grafana-dashboard.json");
const ALERTS: &str = include_str!("../../../host/deploy/monitoring/alerts.yml");

fn monitoring() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring")
}

/// Asserts that `promtool` succeeds, if it is installed.
fn promtool(arguments: &[&str], input: Stdio) {
    let mut command = Command::new("promtool");
    let output = command.args(arguments).current_dir(monitoring()).stdin(input).output();
    if let Some(output) = mounts::need("promtool", output.map_err(|error| error.to_string())) {
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "promtool {arguments:?}: {said}");
    }
}

fn panel_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let outer = dashboard["panels"].as_array().expect("panels");
    // A collapsed row holds its panels itself.
    let inner = outer.iter().filter_map(|row| row["panels"].as_array()).flatten();

    let panels = outer.iter().chain(inner);
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    targets.map(|target| target["expr"].as_str().expect("a query").to_owned()).collect()
}

/// The values of a metric's samples whose line contains `label`.
fn values<'a>(page: &'a str, name: &'a str, label: &'a str) -> impl Iterator<Item = u64> {
    let is_wanted = move |line: &&str| {
        line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{']))
            && line.contains(label)
    };
    let value = |line: &str| line.rsplit(' ').next()?.parse::<u64>().ok();
    page.lines().filter(is_wanted).map(move |line| value(line).expect(line))
}

async fn scrape(urls: &[String], token: &str, query: &str) -> Vec<String> {
    let mut pages = Vec::new();
    for url in urls {
        let request = harness::http().get(format!("{url}/metrics{query}")).bearer_auth(token);
        let response = request.send().await.expect("an answer");
        assert!(response.headers().get("quorate-warning").is_none());
        pages.push(response.error_for_status().expect("200").text().await.expect("whole"));
    }
    pages
}

#[test]
fn promtool_accepts_the_rules_and_the_dashboard_queries() {
    promtool(&["check", "config", "--syntax-only", "prometheus.yml"], Stdio::null());
    promtool(&["check", "rules", "alerts.yml"], Stdio::null());
    promtool(&["test", "rules", "alerts.test.yml", "backup-alerts.test.yml"], Stdio::null());
    let rule = |(nth, query): (usize, String)| json!({ "record": format!("panel_{nth}"), "expr": query.replace("$__rate_interval", "1m") });
    let rules: Vec<Value> = panel_queries().into_iter().enumerate().map(rule).collect();
    assert!(!rules.is_empty());
    let file = tempfile::NamedTempFile::new().expect("a file");
    let groups = json!({ "groups": [{ "name": "panels", "rules": rules }] });
    std::fs::write(file.path(), groups.to_string()).expect("writable");
    promtool(&["check", "rules", file.path().to_str().expect("UTF-8")], Stdio::null());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_server_reports_the_cluster_in_a_bounded_number_of_series() {
    let dir = tempfile::tempdir().expect("a folder");
    let plugin = dir.path().join("digger.wasm");
    let guest = guests::agent(&[], "(call $inline (i32.const 64) (i32.const 6))");
    std::fs::write(&plugin, guest).expect("writable");
    let digger = agent("digger", plugin.to_str().expect("UTF-8"), 4);
    let agents = vec![Vec::new(), Vec::new(), vec![digger]];
    let mut cluster = create_sharded_cluster(dir.path(), 3, 2, agents);
    start_all(&mut cluster).await;
    let (urls, token) = (cluster.urls(), cluster.token());
    let client = client(urls.clone(), token);

    let task = |capability: &str, queue: String| TaskSpec {
        capabilities: vec![capability.to_owned()],
        queue,
        ..TaskSpec::default()
    };
    let waiting = (0..100).map(|nth| task("nobody", format!("queue-{nth}"))).collect();
    let waiting = client.submit_many(waiting).await.expect("submitted");
    client.cancel(waiting[0].as_ref().expect("valid").id).await.expect("cancelled");
    for _ in 0..4 {
        let id = client.submit(task("dig", "default".to_owned())).await.expect("submitted").id;
        assert_eq!(client.wait(id).await.expect("an end").state, TaskState::Completed);
    }

    let call = CallRequest { deadline: TIMEOUT, ..CallRequest::new("dig", "x") };
    client.call(&call).await.expect("a reply");

    let gauges = [
        ("quorate_task_queue_depth", "", 99),
        ("quorate_task_queue_demand", "", 99),
        ("quorate_tasks", "queued", 99),
        ("quorate_tasks", "completed", 4),
        ("quorate_agents", "\"up\"", 1),
        ("quorate_nodes", "\"up\"", 3),
    ];
    let counters = [
        ("quorate_tasks_submitted_total", "", 104),
        ("quorate_tasks_finished_total", "completed", 4),
        ("quorate_tasks_finished_total", "cancelled", 1),
        ("quorate_task_wait_seconds_count", "", 4),
        ("quorate_task_run_seconds_count", "", 4),
    ];
    let shows = |page: &str, expected: &[(&str, &str, u64)]| {
        expected.iter().all(|(name, label, sum)| values(page, name, label).sum::<u64>() == *sum)
    };
    let scrape_complete = async |query: &str| {
        until_async("each node shows the whole cluster", async || {
            let pages = scrape(&urls, token, query).await;
            pages.iter().all(|page| shows(page, &gauges) && shows(page, &counters)).then_some(pages)
        })
        .await
    };
    let short = scrape_complete("?scope=cluster").await.concat();
    assert!(!short.contains("quorate_fsync_seconds"), "{short}");
    let pages = scrape_complete("").await;
    let all = pages.concat();

    for page in &pages {
        assert!(values(page, "quorate_task_queue_depth", "").count() <= 21, "{page}");
        for name in ["quorate_fsync_seconds_count", "process_resident_memory_bytes"] {
            assert!(values(page, name, "").sum::<u64>() > 0, "{name} in {page}");
        }
        let file = dir.path().join("metrics.txt");
        std::fs::write(&file, page).expect("writable");
        promtool(&["check", "metrics"], File::open(file).expect("written").into());
    }

    let queries = panel_queries().join(" ") + ALERTS;
    let names = queries.split(|next: char| !next.is_ascii_alphanumeric() && next != '_');
    let names = names.filter(|name| name.starts_with("quorate_") || name.starts_with("process_"));
    // These nodes have no council, no TLS and no requests to `/v1/http`. The doctor's tests fire
    // the alert on certificates.
    let absent = ["_council_", "_certificate_", "_routed_"];
    let is_absent = |name: &&str| absent.iter().any(|part| name.contains(part));
    let names: BTreeSet<&str> = names.filter(|name| !is_absent(name)).collect();
    for name in names {
        let is_exported = all.split(['\n', ' ', '{']).any(|word| word == name);
        assert!(is_exported, "a panel or an alert uses {name}, which no node exports");
    }
}
