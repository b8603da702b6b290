//! What members say of how the calls of each version went. Whoever sees a rollout through asks them again and
//! again. One that is far away answers late, and until then counts with what it said before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_types::{NodeId, Time};

use super::Arms;

/// How it is at a member that has said nothing for so long is not known.
const STALE: Duration = Duration::from_secs(2);
/// Nobody waits for a member that has said nothing for so long.
const SILENT: Duration = Duration::from_secs(30);

/// What is known of the members that can be reached.
#[derive(Debug, Default)]
pub(super) struct Looks {
    /// What each said last, and when; before it has said anything, when it was first asked.
    told: BTreeMap<NodeId, (Time, Option<Arms>)>,
    /// Who has not answered yet.
    asked: BTreeSet<NodeId>,
    /// Whether this look has led to nothing yet.
    open: bool,
}

impl Looks {
    /// Begins a look. Whom to ask: all but those who still think about it.
    pub(super) fn begin(&mut self, now: Time, peers: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.told.retain(|peer, _told| peers.contains(peer));
        self.asked.retain(|peer| peers.contains(peer));
        self.open = true;
        for peer in peers {
            self.told.entry(*peer).or_insert((now, None));
        }
        peers.iter().copied().filter(|peer| self.asked.insert(*peer)).collect()
    }

    /// A member has answered, or will not.
    pub(super) fn tell(&mut self, now: Time, peer: NodeId, arms: Option<Arms>) {
        if self.asked.remove(&peer) && arms.is_some() {
            self.told.insert(peer, (now, arms));
        }
    }

    /// Whether nobody has to be waited for in a look that has led to nothing yet.
    pub(super) fn is_whole(&self) -> bool {
        self.open && self.asked.is_empty()
    }

    /// Ends a look; false if it had ended.
    pub(super) fn end(&mut self) -> bool {
        std::mem::take(&mut self.open)
    }

    /// How the calls went everywhere, with those `here`.
    pub(super) fn sum(&self, here: Arms) -> Arms {
        let mut all = here;
        for (epoch, arm) in self.told.values().filter_map(|(_at, arms)| arms.as_ref()).flatten() {
            all.entry(*epoch).or_default().join(arm);
        }
        all
    }

    /// Whether a member is missing of which it may still be heard how it is there.
    pub(super) fn is_partial(&self, now: Time) -> bool {
        let missing = |(at, arms): &(Time, Option<Arms>)| {
            let silent_for = now.since(*at);
            silent_for < SILENT && (silent_for > STALE || arms.is_none())
        };
        self.told.values().any(missing)
    }
}

#[cfg(test)]
mod tests {
    use quorate_types::PolicyEpoch;
    use quorate_types::rollout::Arm;

    use super::*;

    fn arms(traps: u64) -> Arms {
        Arms::from([(PolicyEpoch(1), Arm { traps, ..Arm::default() })])
    }

    fn traps(looks: &Looks) -> u64 {
        looks.sum(arms(0))[&PolicyEpoch(1)].traps
    }

    #[test]
    fn who_is_far_away_counts_with_what_it_said_last_and_who_is_silent_is_waited_for_a_while() {
        let (near, far) = (NodeId(2), NodeId(3));
        let peers = BTreeSet::from([near, far]);
        let at = |ms| Time::from_millis(ms);
        let mut looks = Looks::default();
        assert_eq!(looks.begin(at(0), &peers), [near, far]);
        looks.tell(at(1), near, Some(arms(1)));
        assert!(!looks.is_whole() && looks.is_partial(at(1)), "one has said nothing yet");
        assert!(looks.end() && !looks.end());
        assert_eq!(looks.begin(at(300), &peers), [near], "the other still thinks about it");
        looks.tell(at(301), near, Some(arms(2)));
        looks.tell(at(400), far, Some(arms(40)));
        assert!(looks.is_whole() && !looks.is_partial(at(400)));
        assert_eq!(traps(&looks), 42);

        assert!(looks.end());
        assert_eq!(looks.begin(at(600), &peers), [near, far]);
        looks.tell(at(601), near, Some(arms(3)));
        assert_eq!(traps(&looks), 43, "what it said before counts");
        looks.tell(at(1_600), far, None);
        assert!(!looks.is_partial(at(2_000)) && looks.is_partial(at(2_500)));
        looks.tell(at(30_000), near, Some(arms(3)));
        assert_eq!(looks.begin(at(30_300), &peers), [near, far]);
        looks.tell(at(30_301), near, Some(arms(3)));
        assert!(!looks.is_partial(at(30_500)), "nobody waits for ever");
        looks.begin(at(30_600), &BTreeSet::from([near]));
        assert_eq!(traps(&looks), 3, "who cannot be reached does not count");
    }
}
