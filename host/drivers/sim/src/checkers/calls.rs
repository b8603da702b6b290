//! Checks that each attempt of a call runs at most once, and that a non-idempotent call runs at
//! most once in total. The body identifies the call, and its prefix tells whether it is idempotent.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::invariant::{Invariant, Verdict};

/// The body prefix of a non-idempotent call.
pub(crate) const ONCE: &str = "once-";
/// The body prefix of an idempotent call.
pub(crate) const AGAIN: &str = "again-";

#[derive(Default)]
pub(crate) struct Calls {
    /// The attempts that ran, by call body.
    ran: BTreeMap<Bytes, Vec<u32>>,
}

impl Calls {
    pub(crate) fn ran(&mut self, body: &Bytes, attempt: u32) -> Verdict {
        let ran = self.ran.entry(body.clone()).or_default();
        let before = ran.clone();
        ran.push(attempt);
        let name = String::from_utf8_lossy(body);
        if before.contains(&attempt) {
            return Invariant::Call.violated(format!("attempt {attempt} of call {name} ran twice"));
        }
        if body.starts_with(ONCE.as_bytes()) && !before.is_empty() {
            let message =
                format!("non-idempotent call {name} ran as attempts {before:?}, {attempt}");
            return Invariant::Call.violated(message);
        }
        Ok(())
    }

    pub(crate) fn answered(&self, body: &Bytes, reply: &Bytes, expected: &Bytes) -> Verdict {
        let name = String::from_utf8_lossy(body);
        if reply != expected {
            let (got, of) = (reply.len(), expected.len());
            return Invariant::Call
                .violated(format!("wrong reply to call {name}: {got} bytes, expected {of}"));
        }
        if !self.ran.contains_key(body) {
            return Invariant::Call.violated(format!("call {name} was answered but never ran"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_violates;

    #[test]
    fn detects_repeated_calls_and_wrong_replies() {
        let mut checker = Calls::default();
        let (once, again) = (Bytes::from_static(b"once-1"), Bytes::from_static(b"again-2"));
        assert_violates(checker.answered(&once, &again, &again), Invariant::Call); // The call never ran.
        assert_eq!(checker.ran(&once, 2), Ok(()));
        assert_violates(checker.ran(&once, 3), Invariant::Call);
        assert_eq!((checker.ran(&again, 1), checker.ran(&again, 2)), (Ok(()), Ok(())));
        assert_violates(checker.ran(&again, 2), Invariant::Call);
        assert_eq!(checker.answered(&once, &again, &again), Ok(()));
        assert_violates(checker.answered(&once, &again, &once), Invariant::Call);
    }
}
