//! A proxy's settings, its reports, its shutdown and the loss of its node.

use quorate_types::routing::Metrics;
use reqwest::{Method, Response};
use serde_json::Value;

use super::mock::{Mock, Received};
use super::{
    agents_of, entry_url, exit_code, logged, proxy, proxy_with, request, send, served,
    status_and_text,
};
use crate::harness::{TestCluster, assert_mentions, http, until_async, write_file};

/// Both ends of a response that has begun.
pub(super) async fn open_stream(
    cluster: &TestCluster,
    mock: &mut Mock,
    target: &str,
) -> (Received, Response) {
    let sent = send(request(cluster, Method::POST, target));
    let mut received = mock.next().await;
    received.begin("first").await;

    let mut response = sent.await.expect("no panic");
    assert_eq!(response.chunk().await.expect("no cut").expect("a chunk"), "first");
    (received, response)
}

pub(super) async fn credential_is_added_to_every_request(cluster: &TestCluster) {
    let file = write_file(cluster.dir(), "credential", b"from-file\n");
    let from_file = format!("--credential-file {file}");
    let from_variable = "--credential-env KEY --credential-header X-Api-Key";

    for (capability, flags, header) in [
        ("bearer", from_file.as_str(), "authorization: Bearer from-file\r\n"),
        ("named", from_variable, "x-api-key: from-variable\r\n"),
    ] {
        let mut mock = Mock::start();
        mock.set_page("/health", 200, "");
        mock.set_page("/metrics", 200, "");
        let arguments =
            format!("{} -c {capability} {flags} --health-path /health --metric up", mock.url());
        let _proxy = proxy_with(cluster, &arguments, &[("KEY", "from-variable")]);

        let sent = send(request(cluster, Method::GET, capability).header("x-api-key", "callers"));
        let mut received = mock.next().await;
        assert_mentions(&received.head, &[header]);
        assert_eq!(received.head.contains("callers"), capability == "bearer");
        received.answer(200, "").await;
        assert_eq!(status_and_text(sent).await.0, 200);

        assert_mentions(&mock.page_request("/health").await, &[header]);
        assert_mentions(&mock.page_request("/metrics").await, &[header]);
    }
}

pub(super) async fn gauges_become_metrics(cluster: &TestCluster) {
    let mock = Mock::start();
    mock.set_page(
        "/stats",
        200,
        "waiting{gpu=\"0\"} 2\nwaiting{gpu=\"1\"} 3\nratio NaN\nother 1\n",
    );
    let flags = r#"--name gpu-1 --label zone=a --weight 3 --metrics-path /stats
        --metric waiting=queue --metric waiting{gpu="1"}=second --metric ratio --metric absent"#;
    let _proxy = proxy(cluster, "gauges", &mock.url(), flags);
    let routing = async || agents_of(cluster, "gauges").await.remove(0).routing;

    let reported = until_async("metrics", async || {
        Some(routing().await.metrics).filter(|metrics| !metrics.is_empty())
    });
    let expected = [("queue", 5.0), ("second", 3.0), ("ratio", f64::NAN)];
    let expected: Metrics = expected.map(|(name, value)| (name.to_owned(), value.into())).into();
    assert_eq!(reported.await, expected);

    let shown = ["zone=a", "queue=5,ratio=non-finite,second=3"];
    assert_mentions(&cluster.run("agent ls -c gauges"), &shown);
    assert_mentions(&cluster.run("agent get gpu-1"), &shown);
    let json: Value = serde_json::from_str(&cluster.run("agent get gpu-1 -o json")).expect("JSON");
    assert_eq!(json["weight"], 3);
    assert_eq!(json["passthrough"], true);

    mock.set_page("/stats", 500, "waiting 0\n");
    let aged = until_async("a missed report", async || {
        Some(routing().await).filter(|routing| routing.metrics_age_ms > Some(2_000))
    });
    assert_eq!(aged.await.metrics, expected);
}

pub(super) async fn drain_finishes_running_streams(cluster: &TestCluster) {
    let (mut old, mut old_proxy) = served(cluster, "drain", "");
    let (mut received, response) = open_stream(cluster, &mut old, "drain").await;

    old_proxy.signal("TERM");
    logged(&old_proxy, "draining").await;
    let (mut new, _new_proxy) = served(cluster, "drain", "--name successor");
    let sent: Vec<_> = (0..8).map(|_| send(request(cluster, Method::POST, "drain"))).collect();
    for _request in &sent {
        new.next().await.answer(200, "new").await;
    }
    for sent in sent {
        assert_eq!(status_and_text(sent).await, (200, "new".to_owned()));
    }
    old.assert_no_request();

    received.chunk("last").await;
    received.chunk("").await;
    assert_eq!(response.text().await.expect("a whole body"), "last");
    assert_eq!(exit_code(&mut old_proxy).await, Some(0));

    let agents = agents_of(cluster, "drain").await;
    let names: Vec<_> = agents.iter().map(|info| &info.detail.agent.spec.name).collect();
    assert_eq!(names, ["successor"]);
}

pub(super) async fn drain_is_bounded(cluster: &TestCluster) {
    for (flags, second_signal) in [("--drain-timeout 100ms", false), ("--drain-timeout 1h", true)] {
        let (mut mock, mut proxy) = served(cluster, "bounded", flags);
        let (mut received, response) = open_stream(cluster, &mut mock, "bounded").await;

        proxy.signal("TERM");
        if second_signal {
            logged(&proxy, "draining").await;
            proxy.signal("INT");
        }

        received.closed().await;
        response.text().await.expect_err("a cut");
        assert_eq!(exit_code(&mut proxy).await, Some(0));
        assert_eq!(agents_of(cluster, "bounded").await, []);
    }
}

pub(super) async fn replaced_proxy_yields(cluster: &TestCluster) {
    let (_old, mut old_proxy) = served(cluster, "twins", "--name twin");
    let (mut new, _new_proxy) = served(cluster, "twins", "--name twin");

    assert_eq!(exit_code(&mut old_proxy).await, Some(0));

    let sent = send(request(cluster, Method::POST, "twins"));
    new.next().await.answer(200, "new").await;
    assert_eq!(status_and_text(sent).await, (200, "new".to_owned()));
}

pub(super) async fn limited_token_serves_its_namespace(cluster: &TestCluster) {
    let created = cluster.run("token create shop --role worker -n shop -o json");
    // A note on standard error follows the document.
    let created = created.lines().next().expect("a line");
    let created: Value = serde_json::from_str(created).expect("JSON");
    let token = created["token"].as_str().expect("a secret");

    let mut mock = Mock::start();
    mock.set_page("/metrics", 200, "up 1\n");
    let arguments = format!("{} -c limited -n shop --metric up", mock.url());
    let _proxy = proxy_with(cluster, &arguments, &[("QUORATE_TOKEN", token)]);
    let post = || http().post(format!("{}/v1/http/limited", entry_url(cluster))).bearer_auth(token);

    // A body of this size reaches the proxy as a blob.
    let sent = send(post().body(vec![7; (1 << 20) + 1]));
    let mut received = mock.next().await;
    assert_eq!(received.body.len(), (1 << 20) + 1);
    received.answer(200, "sold").await;
    assert_eq!(status_and_text(sent).await, (200, "sold".to_owned()));

    assert_eq!(status_and_text(send(post().header("quorate-namespace", "default"))).await.0, 403);
    until_async("metrics", async || agents_of(cluster, "limited").await[0].routing.metrics_age_ms)
        .await;
}

pub(super) fn bad_settings_are_refused(cluster: &TestCluster) {
    let url = cluster.urls().remove(0);
    let with_password = url.replace("://", "://me:hunter2@");

    for (arguments, cause) in [
        (with_password, "a user name or a password"),
        (format!("{url}?key=hunter2"), "cannot have a query"),
        (format!("{url} --credential-env hunter2"), "is not set"),
        (format!("{url} --health-path health"), "does not start with a slash"),
        (format!("{url} --metric a=x --metric b=x"), "two metrics are named `x`"),
    ] {
        let output = cluster.exits(&format!("agent proxy {arguments} -c bad"), 2, &[cause]);
        assert!(!output.contains("hunter2"), "{output}");
    }
}

pub(super) async fn proxy_outlives_its_node(cluster: &mut TestCluster) {
    let (mut mock, _proxy) = served(cluster, "moved", "");
    let home = agents_of(cluster, "moved").await[0].detail.agent.spec.node;
    let (mut received, response) = open_stream(cluster, &mut mock, "moved").await;

    cluster.kill_node(usize::try_from(home.0).expect("a small id") - 1).expect("a running node");
    response.text().await.expect_err("the stream went through the lost node");

    let sent = send(request(cluster, Method::GET, "moved"));
    mock.next().await.answer(200, "again").await;
    assert_eq!(status_and_text(sent).await, (200, "again".to_owned()));
    received.closed().await;
}
