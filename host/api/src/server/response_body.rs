//! Charges the bodies of responses to the [budget](super::response_budget).

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use quorate_types::{Payload, RequestError};
use tokio::time::{Instant, timeout_at};

use crate::server::response_budget::{Account, SMALL_BYTES, Share, no_memory};
use crate::server::{ApiError, ApiResult, Input};

/// Marks a response whose content holds its share already.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charged;

/// Makes each large piece of a response hold a share until it has been written.
pub(crate) fn charge(response: Response, account: impl FnOnce() -> Account) -> Response {
    if whole_bytes(&response).is_some_and(|bytes| bytes <= SMALL_BYTES) {
        return response;
    }
    charge_with(response, account(), None)
}

fn charge_with(mut response: Response, account: Account, prepaid: Option<Share>) -> Response {
    if response.extensions_mut().insert(Charged).is_some() {
        return response;
    }
    response.map(|body| Body::new(ChargedBody { body, account, prepaid }))
}

/// The length of a body that is in memory as a whole.
fn whole_bytes(response: &Response) -> Option<usize> {
    usize::try_from(response.body().size_hint().exact()?).ok()
}

/// The memory that a value takes in a response. A blob is only named there.
pub(crate) const fn inline_bytes(value: &Payload) -> usize {
    match value {
        Payload::Inline(content) => content.len(),
        Payload::Blob { .. } => 0,
    }
}

/// The memory of a read whose response is being made.
pub(crate) struct ReadMemory(Mutex<Usage>);

struct Usage {
    share: Share,
    needed: usize,
}

impl ReadMemory {
    pub(crate) fn new(account: &Account) -> Self {
        Self(Mutex::new(Usage { share: account.empty_share(), needed: 0 }))
    }

    /// Accounts for content that a handler gathers. If that fails, the handler must return the
    /// error, and [`read_within_budget`] runs it again once it would fit.
    pub(crate) fn add(&self, bytes: usize) -> Result<(), RequestError> {
        let Usage { share, needed } = &mut *self.0.lock();
        *needed = needed.saturating_add(bytes);

        let fits = *needed <= share.bytes() || share.try_resize(*needed);
        if fits { Ok(()) } else { Err(no_memory()) }
    }

    /// Starts over with `share`, and returns the usage so far.
    fn replace(&self, share: Share) -> Usage {
        std::mem::replace(&mut *self.0.lock(), Usage { share, needed: 0 })
    }
}

/// Runs a handler that has no effect. A response that does not fit the budget is dropped, and made
/// again once it would fit, so a read holds nothing while it waits.
pub(crate) async fn read_within_budget<F: Future<Output = ApiResult>>(
    input: &Input,
    handler: impl Fn() -> F,
) -> ApiResult {
    let account = &input.account;
    let deadline = Instant::now() + Duration::from_millis(input.deadline());

    loop {
        let result = handler().await;
        let Usage { mut share, needed } = input.read_memory.replace(account.empty_share());

        let wanted = match result {
            Ok(response) => match whole_bytes(&response) {
                None | Some(..=SMALL_BYTES) => return Ok(response),
                Some(bytes) if share.try_resize(bytes) => {
                    return Ok(charge_with(response, account.clone(), Some(share)));
                }
                Some(bytes) => bytes,
            },
            Err(_no_memory) if needed > share.bytes().max(SMALL_BYTES) => {
                input.api.responses.estimate(needed)
            }
            Err(error) => return Err(error),
        };

        drop(share);
        input.read_memory.replace(reserve(account, wanted, deadline).await?);
    }
}

/// Waits for a share until the deadline.
pub(crate) async fn reserve(
    account: &Account,
    bytes: usize,
    deadline: Instant,
) -> Result<Share, ApiError> {
    let share = timeout_at(deadline, account.reserve(bytes)).await;
    share.map_err(|_elapsed| ApiError::unavailable(no_memory()))
}

struct ChargedBody {
    body: Body,
    account: Account,
    /// The share for the first piece.
    prepaid: Option<Share>,
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        let charge = |piece: Bytes| {
            let mut share = self.prepaid.take().unwrap_or_else(|| self.account.empty_share());
            share.resize(piece.len());
            share.attach(piece)
        };
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(charge))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
