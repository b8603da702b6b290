//! The `traceparent` header of W3C Trace Context.

use std::fmt;

use crate::id::TraceId;
use crate::span::SpanId;
use crate::view::LeaseGrant;

const SAMPLED: u8 = 0x01;
const RANDOM: u8 = 0x02;

/// A valid `traceparent` header. It is displayed in version 00.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// The trace.
    pub trace: TraceId,
    /// The sender's span.
    pub span: u64,
    /// The trace flags that the specification defines. It requires that others are cleared.
    pub flags: u8,
}

impl TraceParent {
    /// A span of a sampled trace.
    pub const fn sampled(trace: TraceId, span: u64) -> Self {
        Self { trace, span, flags: SAMPLED }
    }

    /// Names a trace without a span of the sender. See [`Self::parent`].
    pub fn without_parent(trace: TraceId, is_sampled: bool) -> Self {
        let span = u64::try_from(trace.0 >> 64).unwrap_or(1).max(1);
        Self { trace, span, flags: if is_sampled { SAMPLED } else { 0 } }
    }

    /// Whether the sender records the trace.
    pub const fn is_sampled(self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// The sender's span. A sender that names a trace without recording spans repeats the first
    /// half of the trace id instead, and then has none.
    pub fn parent(self) -> Option<SpanId> {
        (self.span != Self::without_parent(self.trace, false).span).then_some(SpanId(self.span))
    }

    /// Parses a header. Returns `None` for an invalid one, which the receiver must ignore.
    pub fn parse(header: &str) -> Option<Self> {
        let mut fields = header.trim_matches([' ', '\t']).split('-');
        let mut field = |digits: usize| {
            let text = fields.next().filter(|text| text.len() == digits)?;
            let is_lower_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(text, 16).ok().filter(|_number| is_lower_hex)
        };
        let (version, trace, span, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
        // Only a later version may append fields.
        let is_complete = version > 0 || fields.next().is_none();
        let (span, flags) = (u64::try_from(span).ok()?, u8::try_from(flags).ok()?);
        let parent = Self { trace: TraceId(trace), span, flags: flags & (SAMPLED | RANDOM) };
        (is_complete && version != 0xff && trace != 0 && span != 0).then_some(parent)
    }
}

impl LeaseGrant {
    /// The W3C trace context of this attempt, for the worker's span. `None` if the task has no trace.
    pub fn traceparent(&self) -> Option<String> {
        let SpanId(span) = SpanId::of_attempt(self.lease.task, self.lease.token);
        (self.spec.trace != TraceId::default()).then(|| traceparent(self.spec.trace, span))
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{:016x}-{:02x}", self.trace, self.span, self.flags)
    }
}

/// The `traceparent` header of this trace (version 00, sampled).
pub fn traceparent(trace: TraceId, span: u64) -> String {
    TraceParent::sampled(trace, span).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn traceparent_round_trips_and_rejects_malformed_headers() {
        let trace = TraceId(0xabcd);
        let header = traceparent(trace, 7);
        assert_eq!(TraceParent::parse(&header), Some(TraceParent::sampled(trace, 7)));

        let (future, wide) = (header.replacen("00", "ff", 1), header.replacen("00", "000", 1));
        let (short, long) = (header.replace("07-", "7-"), header.replace("-01", "-001"));
        let (no_flags, letters) = (header.replace("-01", ""), header.replace("07-", "0x-"));
        let zeros = [traceparent(TraceId(0), 7), traceparent(trace, 0)];
        for malformed in ["", "00-abcd-1-01", &future, &wide, &short, &long, &no_flags, &letters]
            .into_iter()
            .chain(zeros.iter().map(String::as_str))
        {
            assert_eq!(TraceParent::parse(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn only_later_versions_have_more_fields_and_all_are_lower_case() {
        let rest = "0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331";
        let flags = |header: String| TraceParent::parse(&header).map(|parent| parent.flags);
        assert_eq!(flags(format!(" 00-{rest}-00\t")), Some(0));
        assert_eq!(flags(format!("00-{rest}-ff")), Some(3));
        assert_eq!(flags(format!("cc-{rest}-01-later")), Some(1));
        let upper = rest.to_uppercase();
        for invalid in [
            format!("00-{rest}-01-later"),
            format!("00-{rest}-01-"),
            format!("cc-{rest}-01.later"),
            format!("zz-{rest}-01"),
            format!("CC-{rest}-01"),
            format!("00-{rest}-+1"),
            format!("00-{upper}-01"),
        ] {
            assert_eq!(flags(invalid.clone()), None, "{invalid}");
        }
    }

    #[test]
    fn mutated_header_is_ignored_or_displays_as_received() {
        const ALPHABET: &[u8] = b"0123afAFgz-+ ";
        let mut rng = Rng::new(7);
        let mut below = |bound: usize| usize::try_from(rng.below(bound as u64)).expect("small");
        for _ in 0..2_000 {
            let mut header = traceparent(TraceId(0xabcd), 7).into_bytes();
            // The version and the flags are normalised, so only the ids are mutated.
            header[2 + below(51)] = ALPHABET[below(ALPHABET.len())];
            let header = String::from_utf8(header).expect("ASCII");
            let parent = TraceParent::parse(&header);
            assert!(parent.is_none_or(|parent| parent.to_string() == header), "{header}");
        }
    }
}
