//! The API for the workers that a node hosts, which reach it without a socket.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::header::CONTENT_LENGTH;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use quorate_types::access::{Role, TokenInfo};
use quorate_types::http_egress::{
    Chunks, EgressError, EgressErrorKind, EgressRequest, EgressResponse, INTERNAL_URL, LocalApi,
};
use quorate_types::problem::Problem;
use quorate_types::service::{BorrowedFuture, ReplyFuture, Source};
use quorate_types::view::LeaseGrant;
use quorate_types::worker_stream::{WorkAnswer, WorkRequest};
use quorate_types::{NodeService, Time, TraceId};
use tokio::sync::watch;

use crate::ServeError;
use crate::routes::{router, serve_hosted};
use crate::server::Input;
use crate::server::access::{Access, HostedCaller};
use crate::server::id_generator::IdGenerator;
use crate::server::options::ApiOptions;
use crate::server::response_budget::ResponseBudget;
use crate::server::state::{Api, Shared};
use crate::server::wire::lease_json;

/// The time after which the core repeats a request. It outlasts an election.
const REQUEST_TIMEOUT_MS: u64 = 10_000;

/// Creates the API for a node's own workers. It has budgets of its own, so that they take nothing
/// from clients, and it serves them while the node drains.
pub fn local(node: Arc<dyn NodeService>, options: ApiOptions) -> Result<Local, ServeError> {
    let ids = IdGenerator::new().map_err(ServeError::Entropy)?;
    let (open, closing) = watch::channel(false);
    let responses = ResponseBudget::new(&options);
    let api = Arc::new(Api::new(node, options, ids, responses, closing));
    Ok(Local { router: router(Arc::clone(&api)), api, _open: open })
}

/// The API for a node's own workers.
pub struct Local {
    api: Shared,
    router: Router,
    /// Ends the streams when it is dropped.
    _open: watch::Sender<bool>,
}

fn token_of(namespace: &str, agent: &str) -> Arc<TokenInfo> {
    Arc::new(TokenInfo {
        name: format!("(agent {agent})"),
        role: Role::Worker,
        namespaces: [namespace.to_owned()].into(),
        created: Time::ZERO,
        expires: None,
    })
}

impl LocalApi for Local {
    fn send(
        &self,
        namespace: &str,
        agent: &str,
        request: EgressRequest,
    ) -> ReplyFuture<Result<EgressResponse, EgressError>> {
        let caller = HostedCaller(token_of(namespace, agent));
        let service = TowerToHyperService::new(self.router.clone());

        Box::pin(async move {
            let Ok(response) = service.call(http_request(caller, request)?).await;
            let (head, body) = response.into_parts();
            let headers = head.headers.iter();
            Ok(EgressResponse {
                status: head.status.as_u16(),
                headers: headers
                    .map(|(name, it)| (name.to_string(), it.as_bytes().into()))
                    .collect(),
                body: Box::new(ResponseBody(body)),
            })
        })
    }

    fn serve(
        &self,
        namespace: &str,
        agent: &str,
        request: WorkRequest,
    ) -> ReplyFuture<Result<WorkAnswer, Box<Problem>>> {
        let api = Arc::clone(&self.api);
        let access = Access::Hosted(token_of(namespace, agent));
        let account = api.account(None);

        let input = Input::of_frame(api, access, account, TraceId::default(), REQUEST_TIMEOUT_MS);
        Box::pin(async move { serve_hosted(&input, request).await })
    }

    fn lease_json(&self, lease: LeaseGrant) -> Bytes {
        lease_json(lease, &self.api).into()
    }
}

fn http_request(
    caller: HostedCaller,
    request: EgressRequest,
) -> Result<Request<Body>, EgressError> {
    let EgressRequest { method, url, headers, body, rest, length, .. } = request;
    let target = url.strip_prefix(INTERNAL_URL).unwrap_or(&url);
    let mut builder = Request::builder().method(method.as_str()).uri(target).extension(caller);
    for (name, value) in headers {
        builder = builder.header(name, value);
    }

    let length = if rest.is_some() { length } else { Some(body.len() as u64) };
    if let Some(length) = length {
        builder = builder.header(CONTENT_LENGTH, length);
    }
    let body = match rest {
        Some(rest) => streamed(body, rest),
        None => Body::from(body),
    };
    builder.body(body).map_err(|error| EgressErrorKind::Invalid.because(error.to_string()))
}

fn streamed(start: Bytes, rest: Chunks) -> Body {
    let rest = stream::unfold(rest, |mut rest| async { Some((rest.next().await?, rest)) });
    Body::from_stream(stream::iter([Ok(start)]).chain(rest))
}

struct ResponseBody(Body);

impl Source<Result<Bytes, EgressError>> for ResponseBody {
    fn next(&mut self) -> BorrowedFuture<'_, Option<Result<Bytes, EgressError>>> {
        Box::pin(async {
            match self.0.frame().await? {
                // Any other frame holds the trailers, which end the body.
                Ok(frame) => frame.into_data().ok().map(Ok),
                Err(error) => Some(Err(EgressErrorKind::Cut.because(error.to_string()))),
            }
        })
    }
}
