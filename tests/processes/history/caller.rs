//! A key-value client over plain HTTP with keep-alive. It never retries, so each operation takes
//! effect at most once.

use std::sync::Arc;
use std::time::Duration;

use quorate_types::history::{Asked, End};
use quorate_types::http::{HEADER_DEADLINE_MS, KvGot};
use quorate_types::kv::OpDone;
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
    pub(crate) async fn send(&mut self, key: &str, requested: &Asked) -> End {
        let request = match requested {
            Asked::Get => self.request(Method::GET, key),
            Asked::Put(value) => self.request(Method::PUT, key).body(value.clone()),
            Asked::PutIf { version, value } => {
                let request = self.request(Method::PUT, &format!("{key}?version={version}"));
                request.body(value.clone())
            }
            Asked::Delete => self.request(Method::DELETE, key),
        };
        let answered = tokio::time::timeout(self.within + GRACE, async {
            let response = request.send().await.ok()?;
            read(response, requested).await
        });
        let end = answered.await.ok().flatten();
        if matches!(end, None | Some(End::Unknown | End::Failed)) {
            self.node += 1;
            tokio::time::sleep(PAUSE).await;
        }
        // A failed read has no effect.
        let lost = if *requested == Asked::Get { End::Failed } else { End::Unknown };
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

async fn read(response: Response, requested: &Asked) -> Option<End> {
    let status = response.status();
    let body = response.bytes().await.ok()?;
    if !status.is_success() {
        let problem: Problem = serde_json::from_slice(&body).ok()?;
        return Some(of_problem(problem.kind, requested));
    }
    if *requested == Asked::Get {
        let record = serde_json::from_slice::<KvGot>(&body).ok()?.record;
        let value = String::from_utf8_lossy(&record.value.0).into_owned();
        return Some(End::Found(Some((value, record.version))));
    }
    match serde_json::from_slice(&body).ok()? {
        OpDone::Put { version, .. } => Some(End::Put(version)),
        OpDone::Deleted { count, .. } => Some(End::Deleted(count > 0)),
        OpDone::Got(_) => None,
    }
}

fn of_problem(kind: ProblemKind, requested: &Asked) -> End {
    match kind {
        ProblemKind::NotFound if *requested == Asked::Get => End::Found(None),
        ProblemKind::Conflict => End::Mismatch,
        ProblemKind::Busy | ProblemKind::Full => End::Failed,
        ProblemKind::Unavailable | ProblemKind::Timeout if *requested == Asked::Get => End::Failed,
        ProblemKind::Unavailable | ProblemKind::Timeout => End::Unknown,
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
