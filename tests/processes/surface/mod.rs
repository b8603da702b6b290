//! Checks that the released public surface still works: commands, routes, JSON, config, metrics
//! and MCP tools.
//!
//! `tests/fixtures/surface/README.md` describes the records and how to extend them. These tests
//! use only the binary and HTTP, and no other test module, so internal changes cannot affect them.

mod record;
mod response;
mod script;
mod session;

use std::collections::BTreeSet;
use std::process::Stdio;

use serde_json::Value;
use session::Session;

#[tokio::test]
async fn recorded_command_lines_still_parse() {
    let session = Session::new();
    // The parser checks every argument before `--help`, and then exits without running the command.
    let parses = async |line: &str| {
        let mut command = session.command(line);
        let status = command.arg("--help").stdout(Stdio::null()).stderr(Stdio::null()).status();
        status.await.expect("the binary starts").success()
    };
    assert!(!parses("task ls --no-such-flag").await, "an unknown flag must be rejected");
    assert!(!parses("task ls --state=no-such-state").await, "an unknown value must be rejected");

    let mut rejected = Vec::new();
    for line in record::lines("commands.txt") {
        if !parses(&line).await {
            rejected.push(line);
        }
    }
    assert!(rejected.is_empty(), "the binary rejects:\n  {}", rejected.join("\n  "));
}

#[tokio::test]
async fn offline_commands_keep_their_exit_codes_and_fields() {
    let mut session = Session::new();
    session.run_scripts("offline").await;
    record::check("offline-fields.txt", session.fields());
}

#[tokio::test]
async fn cluster_keeps_its_routes_fields_and_metrics() {
    let mut session = Session::new();
    session.run_scripts("cluster").await;
    record::check("cluster-fields.txt", session.fields());
    record::check("mcp-tools.txt", &tool_lines(&session.read("mcp-tools.json")));
    record::check("metrics.txt", &metric_lines(session.metrics()));
}

#[tokio::test]
#[ignore = "soak suite: processes"]
async fn slow_commands_keep_their_fields() {
    let mut session = Session::new();
    // The demo requires a corpus of at least 300 files.
    for file in 0..400 {
        let words: Vec<String> = (0..500).map(|word| format!("fn_{}", file * word % 997)).collect();
        session.write(&format!("corpus/{file}.rs"), words.join(" ").as_bytes());
    }
    session.run_scripts("soak").await;
    record::check("soak-fields.txt", session.fields());
}

/// Reduces the answer to `tools/list` to a line for each type that each tool's arguments accept, and
/// a line for each tool that only reads.
fn tool_lines(answer: &[u8]) -> BTreeSet<String> {
    let answer: Value = serde_json::from_slice(answer).expect("JSON");
    let mut lines = BTreeSet::new();
    for tool in answer["result"]["tools"].as_array().expect("a list of tools") {
        let name = tool["name"].as_str().expect("a name");
        // The other tools of this form depend on the agents of the development cluster.
        if name.starts_with("call_") && name != "call_echo" {
            continue;
        }
        if tool["annotations"]["readOnlyHint"] == true {
            lines.insert(format!("{name} is read-only"));
        }
        for (argument, schema) in tool["inputSchema"]["properties"].as_object().expect("a map") {
            let kind = &schema["type"];
            let kinds = kind.as_array().map_or(std::slice::from_ref(kind), Vec::as_slice);
            let kinds = kinds.iter().map(|kind| kind.as_str().unwrap_or("any"));
            lines.extend(kinds.map(|kind| format!("{name} takes {argument} {kind}")));
        }
    }
    lines
}

/// Reduces Prometheus text to a line for each metric's type and a line for each of its label names.
fn metric_lines(text: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|it| it.split_once(' ')) {
            lines.insert(format!("{name} type {kind}"));
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#'))
        {
            let labels = labels.split("\",").filter_map(|label| label.split_once("=\""));
            lines.extend(labels.map(|(label, _value)| format!("{name} label {label}")));
        }
    }
    lines
}
