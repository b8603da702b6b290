//! Spawned tasks and their join handles.

use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use openraft_rt::{Oneshot as _, OneshotSender as _};
use pin_project_lite::pin_project;

use super::channel::{SimOneshot, oneshot};

/// Why a task ended without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// The task panicked with this message.
    Panicked(String),
    /// The task was dropped with its node or the runtime.
    Killed,
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Panicked(message) => write!(f, "the task panicked: {message}"),
            Self::Killed => f.write_str("the task was killed"),
        }
    }
}

impl std::error::Error for JoinError {}

type JoinResult<T> = Result<T, JoinError>;

/// Resolves to a task's result. Dropping the handle detaches the task.
#[derive(Debug)]
pub struct JoinHandle<T>(oneshot::Receiver<JoinResult<T>>);

impl<T: Send> Future for JoinHandle<T> {
    type Output = JoinResult<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<JoinResult<T>> {
        let result = Pin::new(&mut self.0).poll(context);
        result.map(|result| result.unwrap_or(Err(JoinError::Killed)))
    }
}

pin_project! {
    /// Runs a future, and sends its output or panic to the join handle.
    pub(super) struct Joinable<F: Future> {
        #[pin]
        future: F,
        result: Option<oneshot::Sender<JoinResult<F::Output>>>,
    }
}

impl<F: Future> Joinable<F>
where
    F::Output: Send,
{
    pub(super) fn new(future: F) -> (Self, JoinHandle<F::Output>) {
        let (sender, receiver) = SimOneshot::channel();
        (Self { future, result: Some(sender) }, JoinHandle(receiver))
    }
}

impl<F: Future> Future for Joinable<F>
where
    F::Output: Send,
{
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        let polled = catch_unwind(AssertUnwindSafe(|| this.future.poll(context)));
        let result = match polled {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(output)) => Ok(output),
            Err(panic) => Err(JoinError::Panicked(message(panic.as_ref()))),
        };
        if let Some(sender) = this.result.take() {
            // The send fails if the handle was dropped.
            sender.send(result).ok();
        }
        Poll::Ready(())
    }
}

fn message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("non-string panic payload").to_owned()
}
