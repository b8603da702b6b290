//! Runs a `wasi:http` handler until its response is finished.
//!
//! A finished response ends a call, whatever the handler does next. A handler with more to do, as
//! after `waitUntil`, runs on in the background, and a later failure is only logged. A task is
//! durable, so it ends only with its handler.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, select};
use http::response::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use tokio::sync::{SetOnce, oneshot};
use tokio::task::coop::unconstrained;
use tokio::time::sleep;
use wasmtime::Store;
use wasmtime_wasi_http::WasiHttpView as _;
use wasmtime_wasi_http::p2::bindings::Proxy;
use wasmtime_wasi_http::p2::bindings::http::types::{ErrorCode, Scheme};
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;

use super::exit::{exited, overflow};
use super::{passthrough, post};
use crate::agent::node::env::Level;
use crate::agent::node::settings::AgentSettings;
use crate::agent::node::work::{AgentFault, Work, WorkKind};
use crate::agent::running::output::Output;
use crate::agent::store::state::AgentState;
use crate::agent::telemetry::console::SharedConsole;
use crate::ticker::TickGuard;

/// The time for which a handler may run on: the default run timeout of a task.
const BACKGROUND_MS_MAX: u64 = 600_000;

/// The time that is left to it once its deployment is gone, as for a stopping replica.
const STOP_GRACE: Duration = Duration::from_secs(30);

const UNFINISHED: &str = "the handler returned without finishing its response";

type HandlerResult = Result<Response<HyperOutgoingBody>, ErrorCode>;

/// The head of a finished response, or the reason why there is none.
type Finished = Result<Parts, String>;

/// A handler that has returned or trapped.
struct Ended {
    store: Store<AgentState>,
    result: wasmtime::Result<()>,
}

impl Ended {
    fn exit(mut self) -> Result<(), AgentFault> {
        exited(self.store.data_mut(), self.result)
    }
}

/// One request to a handler.
pub(super) struct Exchange<'a> {
    pub(super) work: &'a Work,
    /// Receives the body of the response.
    pub(super) output: &'a Output,
    pub(super) streams: bool,
}

impl Exchange<'_> {
    pub(super) async fn serve(
        &self,
        proxy: Proxy,
        mut store: Store<AgentState>,
        input: Bytes,
        settings: &AgentSettings,
        ticks: Option<TickGuard>,
    ) -> Result<(), AgentFault> {
        let console = Arc::clone(&store.data().console);
        let env = Arc::clone(&store.data().env);
        let request = match &self.work.http {
            Some(head) => passthrough::request(self.work, head, input),
            None => post::request(self.work, input),
        };

        let (sender, receiver) = oneshot::channel();
        let handler: BoxFuture<'static, Ended> = Box::pin(async move {
            let _ticks = ticks;
            let result = call(&proxy, &mut store, request, sender).await;
            Ended { store, result }
        });
        let finished = self.finish(handler, receiver, settings, &console).await?;
        self.outcome(finished, &console, env.now_ms())
    }

    fn outcome(
        &self,
        finished: Finished,
        console: &SharedConsole,
        now_ms: u64,
    ) -> Result<(), AgentFault> {
        let mut console = console.lock();
        let head = finished.map_err(|cause| AgentFault::Failed(console.explain(&cause)))?;
        if self.work.http.is_some() || head.status.is_success() {
            return Ok(());
        }
        Err(post::fault(&head, &self.output.take(), &mut console, now_ms))
    }

    /// Runs the handler until it has finished its response, or has ended.
    async fn finish(
        &self,
        handler: BoxFuture<'static, Ended>,
        receiver: oneshot::Receiver<HandlerResult>,
        settings: &AgentSettings,
        console: &SharedConsole,
    ) -> Result<Finished, AgentFault> {
        let is_call = self.work.kind == WorkKind::Call;
        let has_ended = SetOnce::new();
        let mut read = pin!(self.read(receiver, &has_ended));

        let (ended, finished) = match select(handler, read.as_mut()).await {
            Either::Left((ended, read)) => {
                // Dropping the store would end a leaked body as if it were finished. While the
                // store exists, only a finished body can be read to its end without waiting.
                has_ended.set(()).ok();
                (ended, unconstrained(read).now_or_never().transpose()?)
            }
            Either::Right((finished, handler)) => match finished? {
                Ok(head) if is_call => {
                    run_on(handler, settings, console).await;
                    return Ok(Ok(head));
                }
                // After a failure, the handler may still print the cause.
                other => (handler.await, Some(other)),
            },
        };

        if is_call && matches!(finished, Some(Ok(_))) {
            log_late_failure(console, ended.exit());
        } else {
            ended.exit()?;
        }

        match finished {
            Some(finished) => Ok(finished),
            None if self.streams => Ok(Err(UNFINISHED.to_owned())),
            // A clean return ends the body.
            None => read.await,
        }
    }

    /// Copies the response to the output. The outer error stops the handler.
    async fn read(
        &self,
        receiver: oneshot::Receiver<HandlerResult>,
        has_ended: &SetOnce<()>,
    ) -> Result<Finished, AgentFault> {
        let (head, mut body) = match receiver.await {
            Ok(Ok(response)) => response.into_parts(),
            Ok(Err(code)) => return Ok(Err(format!("the handler reported {code}"))),
            Err(_dropped) => return Ok(Err("the handler sent no response".to_owned())),
        };

        let passed_on = self.work.http.as_ref().map(|_request| passthrough::response_head(&head));
        if self.streams && (passed_on.is_some() || head.status.is_success()) {
            self.output.start_stream(passed_on.transpose()?);
        }

        if let Some(request) = &self.work.http
            && (request.method == Method::HEAD.as_str() || head.status == StatusCode::NOT_MODIFIED)
        {
            // The `Content-Length` describes a body that is not sent, so wasmtime reports an abort.
            while let Some(Ok(_discarded)) = body.frame().await {}
            return Ok(Ok(head));
        }

        while let Some(frame) = body.frame().await {
            match frame.map(|frame| frame.into_data()) {
                Ok(Ok(data)) => self.output.push(&data).map_err(overflow)?,
                Ok(Err(_trailers)) => {}
                Err(error) => return Ok(Err(format!("the response is incomplete: {error}"))),
            }
            // A handler that has ended leaves at most two chunks.
            select(pin!(self.output.ready()), pin!(has_ended.wait())).await;
        }
        Ok(Ok(head))
    }
}

/// Calls the handler, which sends its response to `sender` while it runs.
async fn call(
    proxy: &Proxy,
    store: &mut Store<AgentState>,
    request: http::Result<Request<Full<Bytes>>>,
    sender: oneshot::Sender<HandlerResult>,
) -> wasmtime::Result<()> {
    let mut http = store.data_mut().http();
    let request = http.new_incoming_request(Scheme::Http, request?)?;
    let response = http.new_response_outparam(sender)?;
    proxy.wasi_http_incoming_handler().call_handle(store, request, response).await
}

/// Moves a handler to a task of its own, once the deployment may have another such task.
async fn run_on(
    handler: BoxFuture<'static, Ended>,
    settings: &AgentSettings,
    console: &SharedConsole,
) {
    let permit = pin!(Arc::clone(&settings.background).acquire_owned());
    let (permit, handler) = match select(permit, handler).await {
        Either::Left(admitted) => admitted,
        Either::Right((ended, _permit)) => return log_late_failure(console, ended.exit()),
    };

    let console = Arc::clone(console);
    let mut in_force = settings.in_force.subscribe();
    drop(tokio::spawn(async move {
        let exit = tokio::select! {
            ended = handler => ended.exit(),
            () = sleep(Duration::from_millis(BACKGROUND_MS_MAX)) => {
                Err(AgentFault::Deadline(BACKGROUND_MS_MAX))
            }
            () = in_force.changed().then(|_closed| sleep(STOP_GRACE)) => {
                Err(AgentFault::Failed("its deployment was removed or replaced".to_owned()))
            }
        };
        log_late_failure(&console, exit);
        drop(permit);
    }));
}

fn log_late_failure(console: &SharedConsole, exit: Result<(), AgentFault>) {
    let mut console = console.lock();
    console.flush();
    if let Err(fault) = exit {
        console.log(Level::Error, &format!("after its response, {fault}"));
    }
}
