//! Moves the bytes of one stream, or of one POST, between a node and the core.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::stream_protocol::{PATH, PROTOCOL};
use quorate_types::text::error_chain;
use quorate_types::worker_stream::PARAMETER;
use quorate_worker::{ChannelId, Fault};
use reqwest::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, UPGRADE};
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc::UnboundedReceiver;

use super::network::Engine;
use crate::client::Client;
use crate::error::ClientError;
use crate::http::connector::Sender;
use crate::http::retry::HttpRequest;
use crate::stream::dial::{io_cause, read};

const READ_BYTES: usize = 256 << 10;

pub(super) struct Channel<E> {
    pub(super) client: Client,
    pub(super) engine: Arc<E>,
    pub(super) id: ChannelId,
    pub(super) node: usize,
}

impl<E: Engine> Channel<E> {
    /// Ends early once `writes` has no sender.
    pub(super) async fn run(
        self,
        post: Option<Bytes>,
        mut writes: UnboundedReceiver<Bytes>,
    ) -> Result<(), ClientError> {
        let opened = async {
            match post {
                Some(body) => self.post(body).await.map(|()| None),
                None => self.upgrade().await.map(Some),
            }
        };
        // The core writes to a stream only once the node has spoken on it.
        let stream = tokio::select! {
            opened = opened => opened?,
            _closed = writes.recv() => None,
        };
        let Some(stream) = stream else { return Ok(()) };

        let (reader, writer) = tokio::io::split(stream);
        let ended = tokio::select! {
            biased;
            ended = self.write(writer, &mut writes) => ended,
            ended = self.read(reader) => ended,
        };
        ended.map_err(|source| ClientError::Broken { url: self.url(), source })
    }

    async fn upgrade(&self) -> Result<reqwest::Upgraded, ClientError> {
        let sender = self.client.0.connector.newest_sender();
        let request = self
            .request(&sender, Method::GET)
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, PROTOCOL);

        let response = self.send(&sender, request, StatusCode::SWITCHING_PROTOCOLS).await?;
        response.upgrade().await.map_err(|error| self.broken(error))
    }

    async fn post(&self, body: Bytes) -> Result<(), ClientError> {
        let sender = self.client.0.connector.sender();
        // Some proxies refuse a POST without a length, which an empty body would not get.
        let request = self.request(&sender, Method::POST).header(CONTENT_LENGTH, body.len());
        let request = request.header(CONTENT_TYPE, "application/octet-stream").body(body);

        let mut response =
            self.send(&sender, request, StatusCode::OK).await.map_err(explain_refusal)?;
        while let Some(chunk) = response.chunk().await.map_err(|error| self.broken(error))? {
            self.engine.input(|worker, now| worker.on_data(now, self.id, &chunk));
        }
        Ok(())
    }

    fn request(&self, sender: &Sender, method: Method) -> RequestBuilder {
        let path: Vec<&str> = PATH.split('/').skip(1).collect();
        let request = HttpRequest::new(method, &path).query(PARAMETER, true).streaming();
        let url = self.client.url(self.node, &request);
        request.build(sender, &url, self.client.0.timeout, self.client.new_trace_id())
    }

    /// Fails unless the response has the `expected` status.
    async fn send(
        &self,
        sender: &Sender,
        request: RequestBuilder,
        expected: StatusCode,
    ) -> Result<Response, ClientError> {
        let connector = &self.client.0.connector;
        let mut error = match request.send().await {
            Ok(response) if response.status() == expected => {
                connector.on_accepted();
                return Ok(response);
            }
            Ok(response) => {
                let answer = read(response).await;
                let problem = serde_json::from_slice::<Problem>(&answer.body);
                problem
                    .map_or_else(|_page| answer.garbled("instead of a worker's stream"), Into::into)
            }
            Err(error) => crate::http::tls::failure(&error).unwrap_or_else(|| self.broken(error)),
        };

        connector.on_error(sender, &mut error);
        Err(error)
    }

    async fn read(&self, mut reader: impl AsyncRead + Unpin) -> io::Result<()> {
        let mut buffer = Vec::with_capacity(READ_BYTES);
        while reader.read_buf(&mut buffer).await? > 0 {
            self.engine.input(|worker, now| worker.on_data(now, self.id, &buffer));
            buffer.clear();
        }
        Ok(())
    }

    async fn write(
        &self,
        mut writer: impl AsyncWrite + Unpin,
        writes: &mut UnboundedReceiver<Bytes>,
    ) -> io::Result<()> {
        while let Some(bytes) = writes.recv().await {
            let written = async {
                writer.write_all(&bytes).await?;
                writer.flush().await
            };
            tokio::select! {
                biased;
                written = written => written?,
                _closed = writes.recv() => break,
            }
            self.engine.input(|worker, _now| worker.on_written(self.id));
        }
        Ok(())
    }

    fn broken(&self, error: reqwest::Error) -> ClientError {
        ClientError::Broken { url: self.url(), source: io_cause(error) }
    }

    fn url(&self) -> String {
        self.client.nodes()[self.node].to_string()
    }
}

/// A node of an earlier release knows no worker's stream, and calls the request invalid.
fn explain_refusal(mut error: ClientError) -> ClientError {
    if let ClientError::Refused(problem) = &mut error
        && problem.kind == ProblemKind::Invalid
    {
        problem.detail = format!(
            "the node does not serve this worker's protocol, so upgrade the nodes first: {}",
            problem.detail
        );
    }
    error
}

pub(crate) fn fault_of(error: &ClientError) -> Fault {
    let cause = error_chain(error);
    if error.awaits_credentials() {
        return Fault::Lost(cause);
    }

    match error {
        ClientError::Refused(problem) => Fault::Refused(problem.clone()),
        ClientError::Garbled { .. } if error.is_too_large_for_proxy() => Fault::TooLarge(cause),
        ClientError::Broken { .. } if error.is_tls() => Fault::Unusable(cause),
        // A proxy's error page is garbled.
        ClientError::Broken { .. }
        | ClientError::Unreachable { .. }
        | ClientError::Timeout { .. }
        | ClientError::Garbled { .. } => Fault::Lost(cause),
        ClientError::Address(_) | ClientError::Setup(_) | ClientError::Gap { .. } => {
            Fault::Unusable(cause)
        }
    }
}
