//! A key-value client over plain HTTP with keep-alive. It never retries, so each operation takes
//! effect at most once.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::history::{Completion, Invocation};
use quorate_types::http::{HEADER_DEADLINE_MS, KvGetResponse};
use quorate_types::kv::OpResult;
use quorate_types::problem::{Problem, ProblemKind};
use reqwest::{Method, RequestBuilder, Response};

/// Extra time for a node to report its own timeout as a typed error.
const GRACE: Duration = Duration::from_millis(300);
/// The pause before trying the next node, which avoids a busy loop when all nodes fail.
const PAUSE: Duration = Duration::from_millis(20);

/// A client that uses one node until it fails, and then the next.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    http: reqwest::Client,
    urls: Arc<[String]>,
    token: Arc<str>,
    node: usize,
    within: Duration,
}

impl Caller {
    /// Starts at node index `first`, with this timeout per request.
    pub(crate) fn new(urls: &[String], token: &str, first: usize, within: Duration) -> Self {
        let http = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(1);
        let http = http.build().expect("a client");
        Self { http, urls: urls.into(), token: token.into(), node: first, within }
    }

    /// Sends one request. Returns `Failed` only if the operation certainly had no effect.
    pub(crate) async fn send(&mut self, key: &str, requested: &Invocation) -> Completion {
        let request = match requested {
            Invocation::Get => self.request(Method::GET, key),
            Invocation::Put(value) => self.request(Method::PUT, key).body(value.clone()),
            Invocation::PutIf { version, value } => {
                let request = self.request(Method::PUT, &format!("{key}?version={version}"));
                request.body(value.clone())
            }
            Invocation::Delete => self.request(Method::DELETE, key),
        };
        let answered = tokio::time::timeout(self.within + GRACE, async {
            let response = request.send().await.ok()?;
            read(response, requested).await
        });
        let end = answered.await.ok().flatten();
        if matches!(end, None | Some(Completion::Unknown | Completion::Failed)) {
            self.node += 1;
            tokio::time::sleep(PAUSE).await;
        }
        // A failed read has no effect.
        let lost =
            if *requested == Invocation::Get { Completion::Failed } else { Completion::Unknown };
        end.unwrap_or(lost)
    }

    fn request(&self, method: Method, key: &str) -> RequestBuilder {
        let url = &self.urls[self.node % self.urls.len()];
        self.http
            .request(method, format!("{url}/v1/kv/{key}"))
            .bearer_auth(&self.token)
            .header(HEADER_DEADLINE_MS, self.within.as_millis().to_string())
    }
}

async fn read(response: Response, requested: &Invocation) -> Option<Completion> {
    let status = response.status();
    let body = response.bytes().await.ok()?;
    if !status.is_success() {
        let problem: Problem = serde_json::from_slice(&body).ok()?;
        return Some(of_problem(problem.kind, requested));
    }
    if *requested == Invocation::Get {
        let record = serde_json::from_slice::<KvGetResponse>(&body).ok()?.record;
        let value = String::from_utf8_lossy(&record.value.0).into_owned();
        return Some(Completion::Found(Some((value, record.version))));
    }
    match serde_json::from_slice(&body).ok()? {
        OpResult::Put { version, .. } => Some(Completion::Put(version)),
        OpResult::Deleted { count, .. } => Some(Completion::Deleted(count > 0)),
        OpResult::Got(_) => None,
    }
}

fn of_problem(kind: ProblemKind, requested: &Invocation) -> Completion {
    match kind {
        ProblemKind::NotFound if *requested == Invocation::Get => Completion::Found(None),
        ProblemKind::Conflict => Completion::Mismatch,
        ProblemKind::Busy | ProblemKind::Full => Completion::Failed,
        ProblemKind::Unavailable | ProblemKind::Timeout if *requested == Invocation::Get => {
            Completion::Failed
        }
        ProblemKind::Unavailable | ProblemKind::Timeout => Completion::Unknown,
        ProblemKind::Invalid
        | ProblemKind::Unauthorized
        | ProblemKind::Forbidden
        | ProblemKind::Denied
        | ProblemKind::NotFound
        | ProblemKind::MethodNotAllowed
        | ProblemKind::Compacted
        | ProblemKind::Across
        | ProblemKind::TooLarge
        | ProblemKind::Internal
        | ProblemKind::Agent => {
            panic!("{requested:?} is a sound question, and was answered {kind:?}")
        }
    }
}
