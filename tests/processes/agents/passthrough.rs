//! `/v1/http` and `quorate agent proxy`, in front of mock servers.
//!
//! The scenarios of a test run concurrently on one cluster, each with a capability of its own.

mod costs;
mod fail_closed;
mod faults;
mod lifecycle;
mod messages;
mod policies;
mod restarts;
mod rolling_upgrade;

use std::sync::atomic::{AtomicU32, Ordering};

use quorate_types::http::AgentInfo;
use quorate_types::service::Consistency;
use reqwest::{Method, RequestBuilder, Response};
use tokio::task::{JoinHandle, block_in_place};

use super::mock::{self, Mock};
use crate::harness::{Program, QUORATE, TestCluster, http, until_async};

/// Callers enter at the last node, and proxies register at the first.
#[tokio::test(flavor = "multi_thread")]
async fn proxy_passes_messages_through_another_node() {
    let mut cluster = TestCluster::of(3).await;

    tokio::join!(
        messages::request_arrives_without_our_secrets(&cluster),
        messages::response_is_sandboxed_and_otherwise_unchanged(&cluster),
        messages::path_cannot_leave_the_base(&cluster),
        messages::responses_without_a_body(&cluster),
        messages::large_request_arrives_whole(&cluster),
        messages::slow_reader_slows_the_upstream(&cluster),
        messages::disconnect_reaches_a_silent_upstream(&cluster),
        messages::ordinary_call_is_a_post_to_the_base(&cluster),
    );
    lifecycle::proxy_outlives_its_node(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "soak suite: processes"]
async fn proxy_handles_faults_of_its_upstream() {
    let cluster = TestCluster::of(1).await;

    tokio::join!(
        faults::only_a_get_is_repeated_after_a_5xx(&cluster),
        faults::only_a_get_is_repeated_after_a_cut(&cluster),
        faults::cut_body_never_looks_complete(&cluster),
        faults::cut_resets_a_connection_without_chunks(&cluster),
        faults::stall_is_an_error(&cluster),
        faults::refused_post_moves_to_another_agent(&cluster),
        faults::post_never_meets_a_stale_connection(&cluster),
        faults::unhealthy_upstream_gets_no_work(&cluster),
        faults::upstream_that_answers_requests_outlasts_a_silent_health_page(&cluster),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn call_token_gets_only_the_kind_and_trace_of_a_failure() {
    faults::call_token_gets_no_cause_of_a_failure(&TestCluster::of(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn caller_may_repeat_what_the_only_server_refused() {
    faults::last_refusal_may_be_repeated(&TestCluster::of(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn response_counts_although_its_server_closes_before_it_reads_the_body() {
    let cluster = TestCluster::of(1).await;
    faults::early_refusal_moves_a_large_post_on(&cluster).await;
    faults::early_close_without_a_response_is_final(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_reports_authenticates_and_drains() {
    let cluster = TestCluster::of(1).await;

    tokio::join!(
        lifecycle::credential_is_added_to_every_request(&cluster),
        lifecycle::gauges_become_metrics(&cluster),
        lifecycle::drain_finishes_running_streams(&cluster),
        lifecycle::drain_is_bounded(&cluster),
        lifecycle::replaced_proxy_yields(&cluster),
        lifecycle::limited_token_serves_its_namespace(&cluster),
    );
    lifecycle::bad_settings_are_refused(&cluster);
}

/// Starts a proxy, and waits for its registration.
fn proxy(cluster: &TestCluster, capability: &str, url: &str, flags: &str) -> Program {
    proxy_with(cluster, &format!("{url} --capability {capability} {flags}"), &[])
}

fn proxy_with(cluster: &TestCluster, arguments: &str, variables: &[(&str, &str)]) -> Program {
    proxy_of(QUORATE, cluster, arguments, variables)
}

fn proxy_of(
    binary: &str,
    cluster: &TestCluster,
    arguments: &str,
    variables: &[(&str, &str)],
) -> Program {
    static STARTED: AtomicU32 = AtomicU32::new(0);
    let log = cluster.path(&format!("proxy-{}.log", STARTED.fetch_add(1, Ordering::Relaxed)));

    // With all three URLs, the proxy could start at the node through which the requests enter.
    let mut urls = cluster.urls();
    urls.truncate(2);
    let urls = urls.join(",");
    let mut environment = vec![("QUORATE_URL", urls.as_str()), ("QUORATE_TOKEN", cluster.token())];
    environment.extend(variables);
    let command = format!("agent proxy {arguments} -o jsonl");
    let words: Vec<_> = command.split_whitespace().collect();

    let mut program = Program::start_program(binary, &words, log, &environment);
    let serving = block_in_place(|| program.json_lines()());
    assert!(serving["id"].is_u64(), "{serving}");
    program
}

/// A mock with one proxy in front of it.
fn served(cluster: &TestCluster, capability: &str, flags: &str) -> (Mock, Program) {
    let mock = Mock::start();
    let program = proxy(cluster, capability, &mock.url(), flags);
    (mock, program)
}

fn entry_url(cluster: &TestCluster) -> String {
    cluster.urls().pop().expect("a node")
}

/// A request to `/v1/http/TARGET`.
fn request(cluster: &TestCluster, method: Method, target: &str) -> RequestBuilder {
    let url = format!("{}/v1/http/{target}", entry_url(cluster));
    http().request(method, url).bearer_auth(cluster.token())
}

/// Sends a request in the background, so that the test can play the upstream.
fn send(request: RequestBuilder) -> JoinHandle<Response> {
    tokio::spawn(async move { request.send().await.expect("the head of a response") })
}

async fn status_and_text(sent: JoinHandle<Response>) -> (u16, String) {
    let response = sent.await.expect("no panic");
    (response.status().as_u16(), response.text().await.expect("a whole body"))
}

/// Waits until a proxy has logged a message that starts with `start`.
async fn logged(proxy: &Program, start: &str) {
    until_async(start, async || (times_logged(proxy, start) > 0).then_some(())).await;
}

fn times_logged(proxy: &Program, start: &str) -> usize {
    let log = std::fs::read_to_string(&proxy.log).expect("a log");
    log.matches(&format!(r#""message":"{start}"#)).count()
}

/// Waits for a proxy to exit, without blocking the other scenarios.
async fn exit_code(proxy: &mut Program) -> Option<i32> {
    until_async("the proxy exits", async || proxy.exit_status()).await.code()
}

async fn agents_of(cluster: &TestCluster, capability: &str) -> Vec<AgentInfo> {
    let capabilities = [capability.to_owned()];
    cluster.client.agent_infos(&capabilities, Consistency::Linearizable).await.expect("a list")
}
