//! Searches of the agent registry, and calls that no agent can serve, at a worker node.

use quorate_client::{CallRequest, ClientError};
use quorate_types::agent::AgentQuery;
use quorate_types::http::Registration;
use quorate_types::problem::ProblemKind;
use quorate_types::service::Consistency::Linearizable;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::harness::{TIMEOUT, TestCluster, agent, client, quorate, worker};

const AGENTS: usize = 1_100;

#[tokio::test(flavor = "multi_thread")]
async fn agents_are_found_page_by_page_and_unservable_calls_fail_at_once() {
    let echo = agent("echo", "dev-echo", 1);
    let cluster = TestCluster::with_workers(1, &[worker(&[], vec![echo])]).await;
    let (urls, token) = (cluster.urls()[1..].to_vec(), cluster.token().to_owned());
    let client = client(urls.clone(), &token);
    let patient =
        |capability| CallRequest { deadline: TIMEOUT, ..CallRequest::new(capability, "hi") };
    client.call(&patient("echo")).await.expect("a call waits for its agent to register");
    assert_eq!(client.try_call(&patient("echo")).await.expect("a reply").body, "hi");

    let mut registrars = JoinSet::new();
    for first in 0..20 {
        let client = client.clone();
        registrars.spawn(async move {
            for number in (first..AGENTS).step_by(20) {
                let capabilities = [format!("a{}", number % 10), format!("b{}", number / 10 % 10)];
                let worker = Registration::new(format!("w{number}"), capabilities, 1);
                client.register_worker(&worker).await.expect("registered");
            }
        });
    }
    registrars.join_all().await;
    assert_eq!(client.agents(&[], Linearizable).await.expect("a list").len(), AGENTS + 1);
    let capabilities = vec!["b7".to_owned(), "a3".to_owned()].into();
    let mut query = AgentQuery { capabilities, limit: Some(8), ..AgentQuery::default() };
    let first = client.find_agents(&query, Linearizable).await.expect("a page");
    query.after = first.cursor;
    let last = client.find_agents(&query, Linearizable).await.expect("a page");
    assert_eq!((first.agents.len(), last.agents.len(), last.cursor), (8, 3, None));
    assert!(first.agents.iter().chain(&last.agents).all(|one| one.agent.spec.name.ends_with("73")));
    let callable = AgentQuery { callable: true, ..AgentQuery::default() };
    assert_eq!(client.find_agents(&callable, Linearizable).await.expect("a page").agents.len(), 1);

    let list = |options: &str| -> Value {
        let (code, output) =
            quorate(&format!("agent ls -c a3 -c b7 -o json {options}"), &urls, &token);
        assert_eq!(code, Some(0), "{output}");
        serde_json::from_str(&output).expect("JSON")
    };
    let cursor = list("--limit 8")["cursor"].as_str().expect("a cursor").to_owned();
    let rest = list(&format!("--cursor {cursor}"));
    assert_eq!((rest["agents"].as_array().map(Vec::len), rest.get("cursor")), (Some(3), None));

    for (capability, reason) in [("missing", "no registered agent has"), ("a3", "take only tasks")]
    {
        let error = client.try_call(&patient(capability)).await.expect_err("no agent");
        let ClientError::Refused(problem) = &error else { panic!("{error}") };
        assert!(
            problem.kind == ProblemKind::NotFound && problem.detail.contains(reason),
            "{error}"
        );
        let (code, output) = quorate(&format!("call {capability} -i hi --no-wait"), &urls, &token);
        assert!(code != Some(0) && output.contains(reason), "{output}");
    }
}
