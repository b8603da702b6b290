//! `quorate bench calls`: calls to the cluster's agents, or to a worker inside the command.

use bytes::Bytes;
use quorate_client::{CallRequest, Client, Job, JobError, StreamSession, Worker};
use quorate_types::agent::{AgentQuery, AgentStatus};
use quorate_types::service::Consistency;
use tokio::sync::oneshot;

use super::Bench;
use crate::load::{Outcome, Sender, stamped_body};

/// The capability of the agents that `quorate dev` hosts.
const ECHO: &str = "echo";

#[derive(Clone)]
struct Caller {
    client: Client,
    session: Option<StreamSession>,
    call: CallRequest,
}

impl Sender for Caller {
    async fn send(&mut self, body: &str, count: usize) -> anyhow::Result<Outcome> {
        self.call.body = Bytes::copy_from_slice(body.as_bytes());
        for _call in 0..count {
            match &self.session {
                Some(session) => session.call(&self.call).await?,
                None => self.client.call(&self.call).await?,
            };
        }
        Ok(Outcome::all(count))
    }
}

pub(super) async fn run(
    bench: &mut Bench,
    capability: Option<&str>,
    stream: bool,
) -> anyhow::Result<()> {
    let name = capability.unwrap_or(ECHO);
    if capability.is_some() || has_echo_agent(bench).await? {
        // One call shows whether any agent can serve the others.
        bench.node(0).try_call(&call(bench, name)).await?;
        return measure(bench, name, format!("the agents with `{name}`"), stream).await;
    }
    let name = bench.name.clone();
    let worker = Worker::new(bench.node(0).clone())
        .name(&name)
        .namespace(&bench.namespace)
        .concurrency(bench.clients.try_into()?)
        .task(&name, |job: Job| std::future::ready(Ok::<_, JobError>(job.data)));
    let (done, stop) = oneshot::channel::<()>();
    let mut serving = tokio::spawn(worker.run_until(async {
        stop.await.ok();
    }));
    let load = async {
        // This call waits until the worker has registered.
        bench.node(0).call(&call(bench, &name)).await?;
        measure(bench, &name, "a worker inside this command".to_owned(), stream).await
    };
    let result = tokio::select! {
        result = load => result,
        // The worker ends early only with an error.
        ended = &mut serving => return Ok(ended??),
    };
    drop(done);
    let left = serving.await?;
    result.and(left.map_err(Into::into))
}

async fn has_echo_agent(bench: &Bench) -> anyhow::Result<bool> {
    let query = AgentQuery {
        namespace: Some(bench.namespace.clone()),
        capabilities: vec![ECHO.to_owned()].into(),
        callable: true,
        ..AgentQuery::default()
    };
    let page = bench.node(0).find_agents(&query, Consistency::Linearizable).await?;
    Ok(page.agents.iter().any(|agent| agent.status == AgentStatus::Up))
}

fn call(bench: &Bench, capability: &str) -> CallRequest {
    let call = CallRequest::new(capability, stamped_body(bench.plan.body_bytes));
    CallRequest { namespace: bench.namespace.clone(), ..call }
}

async fn measure(
    bench: &mut Bench,
    capability: &str,
    target: String,
    stream: bool,
) -> anyhow::Result<()> {
    let mut callers = Vec::new();
    for client in &bench.nodes {
        let session = if stream { Some(client.connect_stream().await?) } else { None };
        callers.push(Caller { client: client.clone(), session, call: call(bench, capability) });
    }
    let callers: Vec<_> = callers.into_iter().cycle().take(bench.clients).collect();
    bench.measure("calls", target, async move |run| run.requests(callers).await).await
}
