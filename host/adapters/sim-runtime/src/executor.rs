//! The executor loop: polls a random ready task, or else advances time to the next timer.
//!
//! `AsyncRuntime` has only static functions, so the run's [`Core`] is a thread-local. The core is
//! never borrowed while a task is polled or dropped, because both may spawn, sleep and wake.

use std::cell::RefCell;
use std::future::Future;
use std::panic::Location;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use openraft_rt::OptionalSend;
use quorate_types::NodeId;

use super::WORLD;
use super::join::{JoinHandle, Joinable};
use super::ready::TaskKey;
use super::state::Core;

/// The start of the panic message for a busy loop or a deadlock.
pub const TIME_STALLED: &str = "virtual time is stalled";

thread_local! {
    static CORE: RefCell<Option<Box<Core>>> = const { RefCell::new(None) };
}

/// Calls `f` on this thread's core. Panics outside a run.
#[track_caller]
pub(super) fn with_core<T>(f: impl FnOnce(&mut Core) -> T) -> T {
    match try_with_core(f) {
        Some(seen) => seen,
        None => panic!("simulated runtime used outside `block_on`"),
    }
}

/// Like [`with_core`], for destructors, which may run outside a run.
pub(super) fn try_with_core<T>(f: impl FnOnce(&mut Core) -> T) -> Option<T> {
    CORE.try_with(|core| core.borrow_mut().as_deref_mut().map(f)).ok().flatten()
}

/// Moves the core into the thread-local, and back on drop.
struct CoreGuard<'a>(&'a mut Option<Box<Core>>);

impl<'a> CoreGuard<'a> {
    fn new(owner: &'a mut Option<Box<Core>>) -> Self {
        let core = owner.take();
        CORE.with_borrow_mut(|id| {
            assert!(id.is_none(), "a simulation is already running on this thread");
            *id = core;
        });
        Self(owner)
    }
}

impl Drop for CoreGuard<'_> {
    fn drop(&mut self) {
        *self.0 = CORE.take();
    }
}

#[track_caller]
pub(super) fn spawn<T>(node: Option<NodeId>, future: T) -> JoinHandle<T::Output>
where
    T: Future + OptionalSend + 'static,
    T::Output: OptionalSend + 'static,
{
    let origin = Location::caller();
    let (task, handle) = Joinable::new(future);
    with_core(|core| {
        let node = node.unwrap_or(core.current);
        core.tasks.add(&mut core.ready, node, origin, Box::pin(task));
    });
    handle
}

pub(super) fn block_on<F: Future>(owner: &mut Option<Box<Core>>, future: F) -> F::Output {
    let _guard = CoreGuard::new(owner);
    let mut future = pin!(future);
    let flag = with_core(|core| core.ready.waker(TaskKey::MAIN));
    let waker = Waker::from(std::sync::Arc::clone(&flag));
    loop {
        match with_core(Core::choose) {
            Some(id) if id.is_main() => {
                flag.start_poll();
                start_poll(id, WORLD);
                if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
                {
                    flag.end();
                    return output;
                }
            }
            Some(id) => poll(id),
            None => advance(),
        }
    }
}

fn start_poll(id: TaskKey, node: NodeId) {
    let within_limit = with_core(|core| core.start_poll(id, node));
    assert!(within_limit, "{TIME_STALLED}: busy loop: tasks keep waking at the same instant");
}

fn poll(id: TaskKey) {
    let Some((node, mut work)) = with_core(|core| core.tasks.take(id)) else { return };
    start_poll(id, node);
    let polled = work.poll();
    let rest = with_core(|core| match polled {
        Poll::Ready(()) => {
            core.tasks.end(id);
            Some(work)
        }
        Poll::Pending => core.tasks.put(id, work),
    });
    drop(rest); // Dropped in the node's context, while the core is not borrowed.
}

fn advance() {
    if !with_core(Core::advance) {
        let (at, left) = with_core(|core| (core.elapsed(), core.tasks.len()));
        panic!(
            "{TIME_STALLED}: deadlock at {:?}: no task is ready and no timer is set; {left} tasks \
             wait for each other",
            Duration::from_nanos(at)
        );
    }
    // Wakers run while the core is not borrowed.
    while let Some(due) = with_core(Core::due) {
        due.wake();
    }
}

/// Drops the tasks of `node`, including any that their destructors spawn.
pub(super) fn kill(node: NodeId) {
    let before = with_core(|core| std::mem::replace(&mut core.current, node));
    drop_all(Some(node));
    with_core(|core| core.current = before);
}

fn drop_all(node: Option<NodeId>) {
    loop {
        let works = with_core(|core| core.tasks.remove_all(node));
        if works.is_empty() {
            return;
        }
    }
}

/// Shuts the runtime down. Tasks are dropped while they can still access the core.
pub(super) fn end(core: Box<Core>) {
    let mut owner = Some(core);
    let guard = CoreGuard::new(&mut owner);
    drop_all(None);
    drop(guard);
}
