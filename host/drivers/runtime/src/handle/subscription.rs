//! The pages of a subscription, as its reader takes them.

use std::time::Duration;

use openraft_rt::AsyncRuntime;
use quorate_kernel::SubscriptionId;
use quorate_kernel::io::Input;
use quorate_types::service::{BorrowedFuture, SUBSCRIPTION_WINDOW_BYTES, Source, Topic};
use quorate_types::window::ReadCount;

use super::PageItem;
use super::submitter::{Submitter, stopping};
use crate::queue::Queue;

/// Dropping a subscription cancels it.
pub(super) struct Subscription<RT: AsyncRuntime> {
    submitter: Submitter<RT>,
    id: SubscriptionId,
    topic: Topic,
    queue: Queue<PageItem>,
    read: ReadCount<SUBSCRIPTION_WINDOW_BYTES>,
}

impl<RT: AsyncRuntime> Subscription<RT> {
    pub(super) fn open(submitter: Submitter<RT>, topic: Topic, timeout: Duration) -> Self {
        // The window bounds the queue.
        let queue = Queue::new(usize::MAX);
        let mut waiters = submitter.waiters.lock();
        let id = SubscriptionId(waiters.next_id());
        let is_stopping = waiters.ended;
        waiters.subscriptions.insert(id, queue.clone());
        drop(waiters);

        let input = Input::Subscribe { id, topic: Box::new(topic.clone()), timeout };
        let pushed = if is_stopping { Err(stopping()) } else { submitter.push(input) };
        if let Err(error) = pushed {
            queue.push_always(Err(error));
        }
        Self { submitter, id, topic, queue, read: ReadCount::default() }
    }
}

impl<RT: AsyncRuntime> Source<PageItem> for Subscription<RT> {
    fn next(&mut self) -> BorrowedFuture<'_, Option<PageItem>> {
        Box::pin(async {
            let item = self.queue.pop().await?;
            match &item {
                Ok(page) if !self.topic.ends_with(page) => {
                    if let Some(total) = self.read.add(page.size()) {
                        self.submitter.inputs.push_always(Input::PagesRead(self.id, total));
                    }
                }
                Ok(_) | Err(_) => self.queue.abandon(),
            }
            Some(item)
        })
    }
}

impl<RT: AsyncRuntime> Drop for Subscription<RT> {
    fn drop(&mut self) {
        self.submitter.waiters.lock().subscriptions.remove(&self.id);
        // After an error or a last page, the kernel has nothing left to cancel.
        if !self.queue.is_closed() {
            self.submitter.inputs.push_always(Input::Unsubscribe(self.id));
        }
    }
}
