//! Tests of the rules of a handover. The simulator runs whole ones.

use quorate_sim_runtime::SimRuntime;

use super::*;

fn set<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
    ids.map(NodeId).into()
}

#[test]
fn change_needs_every_added_voter_and_a_majority() {
    let needs =
        Needs { old: set([1, 2, 3]), new: set([1, 2, 4]), leaving: None, required: set([4]) };
    assert_eq!(needs.first_missing(&set([1, 2])), Some(NodeId(4)));
    assert_eq!(needs.first_missing(&set([4])), Some(NodeId(1)));
    assert_eq!(needs.first_missing(&set([2, 4])), None);
}

#[test]
fn sync_counts_only_if_it_has_read_a_majority_and_the_leaving_server() {
    let needs = Needs {
        old: set([1, 2, 3]),
        new: set([1, 2, 3]),
        leaving: Some(NodeId(5)),
        required: set([]),
    };
    let from = |sources| needs.is_met_by(&SyncReport { sources, ..SyncReport::default() });
    assert_eq!([set([1, 4, 5]), set([1, 2]), set([1, 2, 5])].map(from), [false, false, true]);
}

#[test]
fn only_dropping_one_lost_voter_needs_no_handover() {
    assert!(!needs_handover(&set([1, 2, 3]), &set([1, 2, 3])));
    assert!(!needs_handover(&set([1, 2, 3]), &set([1, 2])));
    assert!(!needs_handover(&set([1, 2, 3, 4, 5]), &set([1, 2, 3, 4])));
    assert!(needs_handover(&set([1, 2, 3, 4]), &set([1, 2, 3])));
    assert!(needs_handover(&set([1, 2, 3]), &set([1])));
    assert!(needs_handover(&set([1, 2]), &set([1, 4])));
}

#[test]
fn only_a_run_that_begins_after_the_request_answers_it() {
    let mut runs = SyncRuns::default();
    assert!(!runs.start());
    assert!(matches!(runs.progress(None), Progress::Running { run: 1, .. }));
    assert!(runs.start());
    assert!(matches!(runs.progress(None), Progress::Running { run: 2, .. }));

    runs.finish(SyncReport::default());
    assert!(matches!(runs.progress(Some(1)), Progress::Finished(_)));
    assert!(matches!(runs.progress(Some(2)), Progress::Running { run: 2, .. }));
    assert!(matches!(runs.progress(Some(9)), Progress::Running { run: 2, .. }), "after a restart");
}

#[test]
fn round_that_has_lapsed_is_never_continued() {
    SimRuntime::with_seed(1).block_on(async {
        let start = now::<SimRuntime>();
        let goal = Goal::Voters(set([1, 2, 4]));
        let mut rounds = Rounds::default();
        let mut first = rounds.resume(start, Term(1), &goal);
        first.progress.insert(NodeId(4), Progress::Finished(SyncReport::default()));
        assert!(rounds.extend(start, &goal, &first, ROUND_TIME));
        assert_eq!(rounds.planned_voters(start), [set([1, 2, 4])]);
        assert_eq!(rounds.resume(start, Term(1), &goal).progress.len(), 1);

        let late = start + ROUND_TIME;
        assert_eq!(rounds.planned_voters(late), []);
        let mut second = rounds.resume(late, Term(1), &goal);
        assert!(second.progress.is_empty());
        assert!(!rounds.extend(late, &goal, &first, ROUND_TIME), "uploads have passed it by");

        second.progress = first.progress;
        assert!(rounds.extend(late, &goal, &second, ROUND_TIME));
        assert!(rounds.resume(late, Term(3), &goal).progress.is_empty(), "another has led since");
    });
}
