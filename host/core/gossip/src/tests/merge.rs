//! Properties of the merge, over the states that random histories of four replicas produce.

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_types::gossip::{Dot, GossipWrite, Writer};
use quorate_types::{NodeId, Time};

use crate::entry::Entry;
use crate::write::applied;

const REPLICAS: usize = 4;

/// An action, the replica that takes it, and the earlier state that it reads or receives.
type Step = (u8, usize, prop::sample::Index);

fn join(one: &Entry, other: &Entry) -> Entry {
    one.merged(other.clone(), |_dot| false)
}

fn held(entry: &Entry) -> BTreeSet<Dot> {
    entry.siblings.iter().map(|sibling| sibling.dot).collect()
}

/// Every state of a history, the values that were put, and those that a write had seen.
#[derive(Debug, Default)]
struct History {
    states: Vec<Entry>,
    written: BTreeSet<Dot>,
    replaced: BTreeSet<Dot>,
}

fn play(steps: Vec<Step>) -> History {
    let mut history = History { states: vec![Entry::default()], ..History::default() };
    let mut replicas = vec![Entry::default(); REPLICAS];
    for ((action, at, earlier), counter) in steps.into_iter().zip(1_u64..) {
        let (own, earlier) = (&replicas[at], earlier.get(&history.states).clone());
        let dot = Dot { writer: Writer { boot: 1, node: NodeId(at as u64) }, counter };
        let put = GossipWrite::put("k", counter.to_string());
        let (write, replaced) = match action {
            0 => (Some(put), held(own)),
            1 => (Some(put.replacing(Entry::default().clock)), BTreeSet::new()),
            2 => (Some(put.ttl_ms(counter)), held(own)),
            3 => (Some(put.replacing(earlier.clock.clone())), held(&earlier)),
            4 => (Some(put.last_writer_wins()), held(own)),
            5 => (Some(GossipWrite::delete("k")), held(own)),
            6 => (Some(GossipWrite::delete("k").replacing(earlier.clock.clone())), held(&earlier)),
            _receive => (None, BTreeSet::new()),
        };
        history.written.extend(write.as_ref().filter(|write| !write.delete).map(|_put| dot));
        history.replaced.extend(replaced);
        replicas[at] = match write {
            Some(write) => applied(own, &write, dot, Time::ZERO, Time(counter % 5)),
            None => join(own, &earlier),
        };
        history.states.push(replicas[at].clone());
    }
    history
}

fn histories() -> impl Strategy<Value = History> {
    prop::collection::vec((0..11_u8, 0..REPLICAS, any::<prop::sample::Index>()), 0..40)
        .prop_map(play)
}

fn states() -> impl Strategy<Value = [Entry; 3]> {
    (histories(), any::<[prop::sample::Index; 3]>())
        .prop_map(|(history, picks)| picks.map(|pick| pick.get(&history.states).clone()))
}

proptest! {
    #[test]
    fn merge_is_commutative([a, b, _c] in states()) {
        prop_assert_eq!(join(&a, &b), join(&b, &a));
    }

    #[test]
    fn merge_is_associative([a, b, c] in states()) {
        prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
    }

    #[test]
    fn merge_is_idempotent([a, b, _c] in states()) {
        prop_assert_eq!(&join(&a, &a), &a);
        let both = join(&a, &b);
        prop_assert_eq!(&join(&both, &b), &both);
    }

    #[test]
    fn exactly_the_values_that_no_write_has_seen_survive(history in histories()) {
        let all = history.states.iter().fold(Entry::default(), |all, state| join(&all, state));
        prop_assert_eq!(held(&all), &history.written - &history.replaced);
    }
}
