//! A server-sent event stream that reconnects after a break, trying another node first.

use quorate_types::problem::{Problem, ProblemKind};
use quorate_types::tolerant::read_response;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::ClientError;
use crate::http::connector::REFUSED_PAUSE;
use crate::http::retry::{HttpRequest, is_outage};
use crate::http::sse::{Frame, Frames, SseError};

#[derive(Debug)]
pub(crate) struct ReconnectingReader {
    client: Client,
    frames: Option<Frames>,
    /// The URL of the latest connection.
    url: String,
}

impl ReconnectingReader {
    /// Connects before returning, so that the stream sees every later event.
    pub(crate) async fn open(client: &Client, request: HttpRequest) -> Result<Self, ClientError> {
        let opened = client.send_for_headers(request).await?;
        let url = opened.url.to_string();
        Ok(Self { client: client.clone(), frames: Some(Frames::of(opened.response)), url })
    }

    async fn reconnect(&mut self, request: HttpRequest) -> Result<&mut Frames, ClientError> {
        let opened = loop {
            match self.client.send_for_headers(request.clone()).await {
                Err(error) if error.awaits_credentials() => tokio::time::sleep(REFUSED_PAUSE).await,
                opened => break opened?,
            }
        };

        self.url = opened.url.to_string();
        Ok(self.frames.insert(Frames::of(opened.response)))
    }

    /// The next frame. After a lost connection, `resume` supplies the request to reconnect with, or
    /// `None` if the stream cannot resume without a gap.
    pub(crate) async fn next(
        &mut self,
        resume: impl Fn() -> Option<HttpRequest>,
    ) -> Result<Frame, ClientError> {
        loop {
            let frames = match &mut self.frames {
                Some(frames) => frames,
                None => match resume() {
                    Some(request) => self.reconnect(request).await?,
                    None => return Err(ClientError::Gap { url: self.url.clone() }),
                },
            };
            match frames.next().await {
                Ok(frame) if frame.event == "problem" => {
                    let error = ClientError::from(self.json::<Problem>(&frame)?);
                    if !self.client.0.connector.may_resume_after(&error) || resume().is_none() {
                        return Err(error);
                    }
                    self.frames = None;
                    self.client.fail_over().await;
                }
                Ok(frame) => return Ok(frame),
                Err(SseError::Garbled(what)) => return Err(self.malformed(what)),
                Err(SseError::Lost) => {
                    self.frames = None;
                    if resume().is_some() {
                        self.client.fail_over().await;
                    }
                }
            }
        }
    }

    /// Like [`Self::next`], and also reconnects if the node reports an outage in the stream. If the
    /// stream `is_finite`, returns `None` once a node has ended it.
    pub(crate) async fn next_or_end(
        &mut self,
        resume: impl Fn() -> HttpRequest,
        is_finite: bool,
    ) -> Result<Option<Frame>, ClientError> {
        loop {
            let frames = match &mut self.frames {
                Some(frames) => frames,
                None => self.reconnect(resume()).await?,
            };
            match frames.next().await {
                Ok(frame) if frame.event == "problem" => {
                    let error = ClientError::from(self.json::<Problem>(&frame)?);
                    let may_pass = is_outage(&error)
                        || error.kind() == Some(ProblemKind::Busy)
                        || self.client.0.connector.may_resume_after(&error);
                    if !may_pass {
                        return Err(error);
                    }
                }
                Ok(frame) => return Ok(Some(frame)),
                Err(SseError::Garbled(what)) => return Err(self.malformed(what)),
                Err(SseError::Lost) if is_finite && frames.is_complete => return Ok(None),
                Err(SseError::Lost) => {}
            }

            self.frames = None;
            self.client.fail_over().await;
        }
    }

    pub(crate) fn json<T: DeserializeOwned>(&self, frame: &Frame) -> Result<T, ClientError> {
        read_response(|| serde_json::from_str(&frame.data))
            .map_err(|error| self.malformed(&error.to_string()))
    }

    pub(crate) fn malformed(&self, what: &str) -> ClientError {
        ClientError::Garbled { url: self.url.clone(), what: what.to_owned() }
    }
}
