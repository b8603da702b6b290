//! A poll that outlives the loop which sent it. A call is handed out only once, so dropping the poll
//! at the start of a drain would lose the calls in its response.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quorate_types::AgentId;
use quorate_types::http::Exchange;

use super::grant::Work;
use crate::client::Client;
use crate::error::ClientError;
use crate::worker::push::{Batches, OpenTime};

pub(super) enum OpenPoll {
    Sent(BoxFuture<'static, Result<Batches<Work>, ClientError>>),
    Answered(Box<Batches<Work>>),
    Ended(Option<OpenTime>),
}

impl OpenPoll {
    pub(super) fn send(
        client: Client,
        agent: AgentId,
        exchange: Exchange,
        window: Option<Duration>,
    ) -> Self {
        Self::Sent(async move { client.exchange_batches(agent, &exchange, window).await }.boxed())
    }

    pub(super) const fn is_open(&self) -> bool {
        !matches!(self, Self::Ended(_))
    }

    /// The next work, or `None` once the response has ended. Cancellation safe.
    pub(super) async fn next(&mut self) -> Result<Option<Work>, ClientError> {
        loop {
            match self {
                Self::Sent(request) => match request.await {
                    Ok(batches) => *self = Self::Answered(Box::new(batches)),
                    Err(error) => {
                        *self = Self::Ended(None);
                        return Err(error);
                    }
                },
                Self::Answered(batches) => match batches.next().await {
                    Some(work) => return Ok(Some(work)),
                    None => *self = Self::Ended(batches.open_time),
                },
                Self::Ended(_) => return Ok(None),
            }
        }
    }
}
