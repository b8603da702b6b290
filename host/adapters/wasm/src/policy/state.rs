//! The data in a policy's store.

use quorate_types::rng::Rng;

use crate::excerpt::Excerpt;
use crate::limits::PolicyLimits;
use crate::memory::limiter::MemoryLimiter;
use crate::trap::Abort;

pub(crate) struct PolicyState {
    pub(super) limiter: MemoryLimiter,
    /// The thread's CPU time, in nanoseconds, from which the current call is past its timeout.
    pub(super) late_since: Option<u64>,
    pub(super) rng: Rng,
    /// The current call's standard error. Once it is not empty, the call has borrowed `report_fuel`.
    pub(super) stderr: Vec<u8>,
    /// Fuel that a call may borrow to print its stack, which costs far more than a decision.
    pub(super) report_fuel: u64,
}

impl PolicyState {
    pub(super) fn new(limits: &PolicyLimits, seed: u64) -> Self {
        Self {
            limiter: MemoryLimiter::within(&limits.shape),
            late_since: None,
            rng: Rng::new(seed),
            stderr: Vec::new(),
            report_fuel: limits.open_fuel,
        }
    }

    /// Classifies a failed call, and adds the guest's own message to a trap.
    pub(super) fn abort(&self, error: &wasmtime::Error) -> Abort {
        let Abort::Trap(cause) = Abort::of(error) else { return Abort::OverBudget };
        let mut excerpt = Excerpt::default();
        let stderr = String::from_utf8_lossy(&self.stderr);
        let unwrapped = without_quickjs_panic(&stderr);
        unwrapped.as_deref().unwrap_or(&stderr).lines().for_each(|line| excerpt.push(line));
        Abort::Trap(excerpt.explain(&cause))
    }
}

/// The runtime around QuickJS is written in Rust, and panics on an uncaught exception. Replaces the
/// message of that panic with the exception.
fn without_quickjs_panic(stderr: &str) -> Option<String> {
    let (before, failure) = stderr.split_once("\nFailed to call '")?;
    let (printed, header) = before.rsplit_once('\n').unwrap_or(("", before));
    if !header.contains(" panicked at ") {
        return None;
    }

    let (_function, report) = failure.split_once("': ")?;
    let (first, rest) = report.split_once('\n').unwrap_or((report, ""));
    let exception = from_debug_format(first).unwrap_or_else(|| first.to_owned());
    Some(format!("{printed}\n{exception}\n{rest}"))
}

/// Reads the message and the stack of an exception that the runtime has printed with `{:?}`.
fn from_debug_format(line: &str) -> Option<String> {
    let fields = line.strip_prefix("Exception(Exception { message: Some(\"")?;
    let (message, stack) = fields.strip_suffix("\") })")?.split_once("\"), stack: Some(\"")?;

    let escaped = format!("Error: {message}\n{stack}");
    let unescape = |part: &str| part.replace("\\n", "\n").replace("\\\"", "\"");
    let parts: Vec<String> = escaped.split("\\\\").map(unescape).collect();
    Some(parts.join("\\"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PANIC: &str = "\nthread '<unnamed>' (1) panicked at src/interpreter.rs:52:39:\n";

    fn message_of(stderr: &str) -> String {
        let mut state = PolicyState::new(&PolicyLimits::hot(), 0);
        state.stderr = stderr.into();
        state.abort(&wasmtime::Trap::UnreachableCodeReached.into()).to_string()
    }

    #[test]
    fn javascript_exception_is_not_wrapped_in_a_panic() {
        for report in [
            "Failed to call '[method]pool.pick': Error: no \"a\\n\"\n    at f (/policy.js:8:11)\n",
            r#"Failed to call 'plan': Exception(Exception { message: Some("no \"a\\n\""), stack: Some("    at f (/policy.js:8:11)\n") })"#,
        ] {
            let message = message_of(&format!("{PANIC}{report}\n"));

            assert!(
                message.contains(r#"Error: no "a\n" | at f (/policy.js:8:11) | "#),
                "{message}"
            );
            assert!(!message.contains("panicked") && !message.contains("Failed to"), "{message}");
        }
    }

    #[test]
    fn panic_of_a_rust_policy_keeps_its_location() {
        assert!(message_of(&format!("{PANIC}no agents\n")).contains("interpreter.rs:52:39"));
    }
}
