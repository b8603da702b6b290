//! Progress bars on standard error. At most one is shown, and lines are printed above it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::escape;

/// The interval at which a bar is redrawn.
pub(crate) const TICK: Duration = Duration::from_millis(100);

static ENABLED: AtomicBool = AtomicBool::new(false);
static SHOWN: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// Allows bars. They still appear only if standard error is a terminal that can redraw a line.
pub(crate) fn enable() {
    ENABLED.store(true, Ordering::Relaxed);
}

pub(crate) fn is_shown() -> bool {
    SHOWN.lock().is_some()
}

/// Runs `print` while the bar is off the screen.
pub(crate) fn suspend<T>(print: impl FnOnce() -> T) -> T {
    let shown = SHOWN.lock().clone();
    match shown {
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

/// Removes the bar from the screen for good.
pub(crate) fn clear() {
    let shown = SHOWN.lock().take();
    if let Some(bar) = shown {
        bar.finish_and_clear();
    }
}

/// A bar that disappears on drop. While another bar is shown, a new one does nothing.
pub(crate) struct Progress(Option<ProgressBar>);

impl Progress {
    /// Work of unknown size.
    pub(crate) fn spinner(what: &str) -> Self {
        Self::start(what, None, "{spinner} {elapsed} {wide_msg}")
    }

    /// A number of steps, such as seeds.
    pub(crate) fn steps(what: &str, total: Option<u64>) -> Self {
        let template = match total {
            Some(_total) => "{msg} [{wide_bar}] {pos}/{len}, {eta} left",
            None => "{spinner} {elapsed} {msg}: {pos}",
        };
        Self::start(what, total, template)
    }

    /// Work whose position is a percentage.
    pub(crate) fn percent(what: &str) -> Self {
        Self::start(what, Some(100), "{msg} [{wide_bar}] {percent}%")
    }

    /// A transfer.
    pub(crate) fn bytes(what: &str, total: Option<u64>) -> Self {
        let template = match total {
            Some(_total) => "{msg} [{wide_bar}] {bytes}/{total_bytes}, {bytes_per_sec}",
            None => "{spinner} {elapsed} {msg}: {bytes}, {bytes_per_sec}",
        };
        Self::start(what, total, template)
    }

    fn start(what: &str, total: Option<u64>, template: &str) -> Self {
        let mut shown = SHOWN.lock();
        if !ENABLED.load(Ordering::Relaxed) || shown.is_some() {
            return Self(None);
        }
        let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
        if bar.is_hidden() {
            return Self(None);
        }
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> ").tick_chars("|/-\\ "));
        }
        bar.set_message(escape(what).into_owned());
        bar.enable_steady_tick(TICK);
        *shown = Some(bar.clone());
        Self(Some(bar))
    }

    /// Names the current stage.
    pub(crate) fn describe(&self, what: &str) {
        if let Some(bar) = &self.0 {
            bar.set_message(escape(what).into_owned());
        }
    }

    pub(crate) fn set(&self, done: u64) {
        if let Some(bar) = &self.0 {
            bar.set_position(done);
        }
    }

    pub(crate) fn advance(&self, more: u64) {
        if let Some(bar) = &self.0 {
            bar.inc(more);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.0.is_some() {
            clear();
        }
    }
}
