//! The policy versions in a slot: the active one, and optionally a secondary one, which is either a
//! canary or the previous version held ready for a rollback.

use std::ops::Range;

use quorate_types::rollout::WHOLE_PPM;

use crate::policy_loader::PolicyRef;

/// The share of calls, in parts per million, that the previous version keeps as a control group. A
/// comparison is fair only if both versions route calls at the same time.
pub const CONTROL_PPM: u32 = 50_000;

/// The active version of a slot and an optional secondary version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// The active version.
    pub active: PolicyRef,
    /// The canary or the previous version.
    pub secondary: Option<SecondaryVersion>,
}

/// A secondary version. Also consulted outside its share, so that it learns and can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecondaryVersion {
    /// The version.
    pub policy: PolicyRef,
    /// The range of keys that it decides, in parts per million.
    pub share: Range<u32>,
}

impl From<PolicyRef> for Versions {
    fn from(active: PolicyRef) -> Self {
        Self { active, secondary: None }
    }
}

impl Versions {
    /// Iterates over the versions, the active one first.
    pub fn all(&self) -> impl Iterator<Item = &PolicyRef> {
        std::iter::once(&self.active)
            .chain(self.secondary.as_ref().map(|secondary| &secondary.policy))
    }

    /// The range of keys that the secondary version decides.
    pub fn share(&self) -> Range<u32> {
        self.secondary.as_ref().map_or(0..0, |secondary| secondary.share.clone())
    }
}

/// Whether `key` hashes into `share`. The result is stable, and a key stays in a share that grows.
/// The mixer is SplitMix64's (Steele, Lea, Flood 2014).
pub(crate) fn is_in_share(key: u64, share: &Range<u32>) -> bool {
    let mixed = (key ^ (key >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    let part = (mixed ^ (mixed >> 31)) % u64::from(WHOLE_PPM);
    (u64::from(share.start)..u64::from(share.end)).contains(&part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_is_proportional_and_stable_as_it_grows() {
        let within = |share| (0..100_000_u64).filter(move |key| is_in_share(*key, &(0..share)));
        for share in [0, 50_000, 250_000, WHOLE_PPM] {
            let expected = usize::try_from(share / 10).expect("fits");
            assert!(within(share).count().abs_diff(expected) < 500, "{share}");
        }
        assert!(within(50_000).all(|key| is_in_share(key, &(0..250_000))));
        let last = WHOLE_PPM - CONTROL_PPM..WHOLE_PPM;
        assert!(within(last.start).all(|key| !is_in_share(key, &last)), "shares are disjoint");
    }
}
