//! Tiered compilation: a component may start with unoptimized code and get optimized code later.
//! New instances use the latest code, and running ones can detect the change by its version.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use parking_lot::Mutex;
use quorate_types::Digest;

use crate::compile::code::Code;
use crate::compile::{CompileState, Compiler, NotOptimized};

pub(crate) struct TieredCode<F> {
    digest: Digest,
    state: Arc<CompileState>,
    optimization_pending: AtomicBool,
    /// Incremented when the code is replaced.
    version: AtomicU32,
    linked: Mutex<F>,
}

impl<F: Clone> TieredCode<F> {
    pub(crate) fn new(compiler: &Compiler, digest: Digest, linked: F) -> Self {
        let state = Arc::clone(compiler.state());
        let optimization_pending = AtomicBool::new(state.is_unoptimized(digest));
        let version = AtomicU32::new(0);
        Self { digest, state, optimization_pending, version, linked: Mutex::new(linked) }
    }

    /// Returns the latest version. Lock-free once no optimized code is expected.
    pub(crate) fn version(&self, link: impl FnOnce(&Code) -> wasmtime::Result<F>) -> u32 {
        if self.optimization_pending.load(Ordering::Acquire) {
            return self.newest(link).1;
        }
        self.version.load(Ordering::Relaxed)
    }

    pub(crate) fn newest(&self, link: impl FnOnce(&Code) -> wasmtime::Result<F>) -> (F, u32) {
        let mut linked = self.linked.lock();
        if self.optimization_pending.load(Ordering::Relaxed) {
            match self.state.optimized(self.digest).map(|optimized| link(&optimized)) {
                Err(NotOptimized::Pending) => {
                    return (linked.clone(), self.version.load(Ordering::Relaxed));
                }
                Err(NotOptimized::Evicted) => {}
                Ok(Ok(optimized)) => {
                    *linked = optimized;
                    self.version.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Err(error)) => {
                    tracing::warn!(digest = %self.digest.short(), %error, "cannot link optimized code");
                }
            }
            // Store this last: a reader that sees it reads the version without locking.
            self.optimization_pending.store(false, Ordering::Release);
        }
        (linked.clone(), self.version.load(Ordering::Relaxed))
    }
}
