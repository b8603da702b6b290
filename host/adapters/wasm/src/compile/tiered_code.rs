//! Tiered compilation: a component may start with unoptimized code and get optimized code later.
//! New instances use the latest code, and running ones can detect the change by its version.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quorate_types::Digest;
use wasmtime::component::Component;

use crate::compiler::{Compiler, NotBetter, Shelf};

/// A component's latest code, linked for instantiation as `F`.
pub(crate) struct Code<F> {
    digest: Digest,
    shelf: Arc<Shelf>,
    /// Whether optimized code is still expected.
    may_improve: AtomicBool,
    /// Incremented when the code is replaced.
    version: AtomicU32,
    fit: Mutex<F>,
}

impl<F: Clone> Code<F> {
    /// Wraps the code that `compiler` has just returned for this digest.
    pub(crate) fn new(compiler: &Compiler, digest: Digest, fit: F) -> Self {
        let shelf = Arc::clone(compiler.shelf());
        let may_improve = AtomicBool::new(shelf.is_quick(digest));
        Self { digest, shelf, may_improve, version: AtomicU32::new(0), fit: Mutex::new(fit) }
    }

    /// Returns the latest version. Lock-free once no optimized code is expected.
    pub(crate) fn version(&self, make_fit: impl FnOnce(&Component) -> wasmtime::Result<F>) -> u32 {
        if self.may_improve.load(Ordering::Acquire) {
            return self.newest(make_fit).1;
        }
        self.version.load(Ordering::Relaxed)
    }

    /// Returns the latest code and its version.
    pub(crate) fn newest(
        &self,
        make_fit: impl FnOnce(&Component) -> wasmtime::Result<F>,
    ) -> (F, u32) {
        let mut fit = self.fit.lock().unwrap_or_else(PoisonError::into_inner);
        if self.may_improve.load(Ordering::Relaxed) {
            match self.shelf.made_well(self.digest).map(|better| make_fit(&better)) {
                Err(NotBetter::Yet) => return (fit.clone(), self.version.load(Ordering::Relaxed)),
                Err(NotBetter::Ever) => {}
                Ok(Ok(better)) => {
                    *fit = better;
                    self.version.fetch_add(1, Ordering::Relaxed);
                }
                Ok(Err(error)) => {
                    tracing::warn!(digest = %self.digest.short(), %error, "cannot link optimized code");
                }
            }
            // Store this last: a reader that sees it reads the version without locking.
            self.may_improve.store(false, Ordering::Release);
        }
        (fit.clone(), self.version.load(Ordering::Relaxed))
    }
}
