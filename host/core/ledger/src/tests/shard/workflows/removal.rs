//! Tests of the links between tasks, and of the removal of subtrees.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quorate_types::service::{LinkQuery, LinkState, TaskLinks};
use quorate_types::{GroupId, TaskId};

use super::{Run, adds, awaits, child, spawn};
use crate::tests::fixture::{complete, task};
use crate::{Outcome, ShardCommand, TaskRead};

fn links(run: &Run, task: TaskId) -> TaskLinks {
    let query = LinkQuery::Tasks(vec![task]);
    let views = run.views_for(TaskRead::Links(GroupId::SYSTEM, Box::new(query.clone())));
    views.system().links(&query).expect("a page").tasks.remove(0)
}

#[test]
fn links_tell_of_children_that_they_cannot_name() {
    let mut run = Run::new();
    let lease @ (root, _token) = run.begin();
    run.write(awaits(lease, [child("a")]));
    let a = run.child(root, "a");
    run.finish(a, Some("done"));
    run.finish(root, None);
    run.archive();
    assert_eq!(links(&run, root).children, [a]);
    assert!(!links(&run, root).is_partial);

    run.apply(ShardCommand::RetryFrom(root, "a".into()));
    assert!(links(&run, root).is_partial);
    assert_eq!(links(&run, a).parent, Some(root));

    run.packs.clear();
    assert_eq!(links(&run, a).state, LinkState::Lost);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_removals_orphan_no_child(
        steps in proptest::collection::vec((0..3_u8, any::<usize>()), 1..30),
    ) {
        let mut run = Run::new();
        let mut running = vec![run.begin()];
        let mut parents = BTreeMap::from([(running[0].0, None)]);
        for (nth, (action, random)) in steps.into_iter().enumerate() {
            match (action, random.checked_rem(running.len())) {
                (0, Some(at)) => {
                    let name = format!("child-{nth}");
                    run.write(adds(running[at], [spawn(&name, task(&["work"]), true)]));
                    let child = run.child(running[at].0, &name);
                    parents.insert(child, Some(running[at].0));
                    running.push(run.lease(child));
                }
                (1, Some(at)) => {
                    let (id, token) = running.remove(at);
                    run.apply(complete(id, token, ""));
                }
                _ => {
                    let chosen = parents.keys().enumerate().filter(|(bit, _id)| (random >> bit) & 1 == 1);
                    let listed: BTreeSet<_> = chosen.map(|(_bit, id)| *id).collect();
                    let mut rest = parents.clone();
                    rest.retain(|id, _parent| !listed.contains(id));
                    let is_safe = rest.values().flatten().all(|parent| rest.contains_key(parent))
                        && running.iter().all(|(id, _token)| rest.contains_key(id));

                    let outcome = run.outcome(ShardCommand::RemoveSubtrees(Vec::from_iter(listed)));
                    prop_assert_eq!(matches!(outcome, Outcome::TasksChanged(_)), is_safe);
                    if is_safe {
                        parents = rest;
                    }
                }
            }
            prop_assert!(run.ledger.shard.tasks().records().keys().eq(parents.keys()));
        }
        run.restart();
    }
}
