//! Tells a worker which locks a job's function, or one of its steps, holds or has lost.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::lease::Validity;

tokio::task_local! {
    /// The locks of the innermost function or step that is being polled.
    static CURRENT: HeldLocks;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Held,
    Released,
    /// The lock was lost, and its release has returned that as an error.
    LostAtRelease,
    /// The lock was lost, and its guard was dropped.
    LostSilently,
}

#[derive(Debug)]
struct Lock {
    name: String,
    status: Mutex<Status>,
}

impl Lock {
    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The locks that were taken within one future. Those of the tasks that it spawns are unknown.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldLocks(Arc<Mutex<Vec<Arc<Lock>>>>);

impl HeldLocks {
    pub(crate) fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), future)
    }

    /// The name of a lock whose guard is alive.
    pub(crate) fn held(&self) -> Option<String> {
        self.find(|status| status == Status::Held)
    }

    /// The name of a lock that was lost before its guard ended.
    pub(crate) fn lost(&self) -> Option<String> {
        self.find(|status| matches!(status, Status::LostAtRelease | Status::LostSilently))
    }

    /// Like [`Self::lost`], unless the holder has got an error for it.
    pub(crate) fn lost_silently(&self) -> Option<String> {
        self.find(|status| status == Status::LostSilently)
    }

    /// Takes over the guards that have outlived an inner scope.
    pub(crate) fn adopt(&self, inner: &Self) {
        let mut outliving = inner.locks().clone();
        outliving.retain(|lock| *lock.status() == Status::Held);
        self.locks().append(&mut outliving);
    }

    fn add(&self, lock: &Arc<Lock>) {
        let mut locks = self.locks();
        locks.retain(|lock| *lock.status() != Status::Released);
        locks.push(Arc::clone(lock));
    }

    fn find(&self, is_wanted: impl Fn(Status) -> bool) -> Option<String> {
        self.locks().iter().find(|lock| is_wanted(*lock.status())).map(|lock| lock.name.clone())
    }

    fn locks(&self) -> MutexGuard<'_, Vec<Arc<Lock>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard's entry among the locks of the code that took it.
#[derive(Debug)]
pub(super) struct Holding {
    lock: Arc<Lock>,
    /// Absent from a leadership, whose loss is its usual end.
    validity: Option<Validity>,
}

impl Holding {
    pub(super) fn begin(name: &str, validity: Option<Validity>) -> Self {
        let lock = Arc::new(Lock { name: name.to_owned(), status: Mutex::new(Status::Held) });
        // Outside a job, nothing asks.
        CURRENT.try_with(|locks| locks.add(&lock)).ok();
        Self { lock, validity }
    }

    pub(super) fn end(&self, status: Status) {
        *self.lock.status() = status;
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        let mut status = self.lock.status();
        if *status == Status::Held {
            let is_lost = self.validity.as_ref().is_some_and(Validity::has_ended);
            *status = if is_lost { Status::LostSilently } else { Status::Released };
        }
    }
}
