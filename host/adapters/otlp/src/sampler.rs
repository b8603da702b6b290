//! Decides which traces are recorded.

use quorate_types::TraceId;
use quorate_types::rng::Rng;

/// The effect of the sampled flag in a caller's trace context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParentFlag {
    /// The ratio alone decides.
    Ignored,
    /// The flag alone decides, as in OpenTelemetry's `parentbased_` samplers.
    Decides,
    /// The flag and the ratio must both select the trace, so the ratio bounds the volume.
    Required,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Sampler {
    /// The share of trace ids that are selected, from 0 to 1.
    pub(crate) ratio: f64,
    pub(crate) parent: ParentFlag,
}

impl Sampler {
    /// Hashes both halves of the id, because some generators vary only one. Zero is not a trace.
    pub(crate) fn samples(self, trace: TraceId) -> bool {
        let mix = |bits: u64| Rng::new(bits).next_u64();
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(u64::MAX);
        let hash = mix(mix(half(trace.0 >> 64)) ^ half(trace.0));
        let share = f64::from(u32::try_from(hash >> 32).unwrap_or(u32::MAX)) / 2_f64.powi(32);
        trace != TraceId::default() && share < self.ratio
    }

    pub(crate) fn samples_child(self, trace: TraceId, parent_is_sampled: bool) -> bool {
        match self.parent {
            ParentFlag::Ignored => self.samples(trace),
            ParentFlag::Decides => parent_is_sampled,
            ParentFlag::Required => parent_is_sampled && self.samples(trace),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sampling_keeps_its_ratio_whichever_half_of_the_id_varies() {
        let sampler = |ratio| Sampler { ratio, parent: ParentFlag::Ignored };
        for shift in [0, 64] {
            let kept = |ratio| {
                (1..=10_000_u128).filter(|id| sampler(ratio).samples(TraceId(id << shift))).count()
            };
            assert_eq!((kept(0.0), kept(1.0)), (0, 10_000));
            assert!((2_300..2_700).contains(&kept(0.25)), "{}", kept(0.25));
        }
        assert!(!sampler(1.0).samples(TraceId::default()));
    }
}
