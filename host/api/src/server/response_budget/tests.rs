use futures::FutureExt as _;

use super::*;

const MIB: usize = 1 << 20;

fn budget() -> Arc<ResponseBudget> {
    ResponseBudget::new(&ApiOptions::new("token"))
}

fn held(budget: &ResponseBudget) -> usize {
    budget.state.lock().held
}

#[test]
fn large_reads_leave_capacity_for_pages_and_pages_for_answers() {
    let budget = budget();
    let account = budget.account();
    let fill = |bytes| -> Vec<Share> {
        std::iter::from_fn(|| account.reserve(bytes).now_or_never()).collect()
    };

    let large = fill(12 * MIB);
    let pages = fill(MIB);
    assert_eq!((large.len(), pages.len(), held(&budget)), (10, 72, 192 * MIB));
    assert!(account.reserve(SMALL_BYTES).now_or_never().is_some());
    assert_eq!(account.take(64 * MIB).bytes(), 64 * MIB);

    drop((large, pages));
    assert_eq!(held(&budget), 0);
    assert!(budget.state.lock().waiting.is_empty());
}

#[test]
fn freed_memory_goes_to_the_smallest_read_and_then_to_the_newest() {
    let budget = budget();
    let account = budget.account();
    let mut stalled = account.take(256 * MIB);
    let mut reads = [8, 64, 64].map(|mib| Box::pin(account.reserve(mib * MIB)));
    assert!(reads.iter_mut().all(|read| read.now_or_never().is_none()));

    stalled.resize(56 * MIB);
    let granted = reads.each_mut().map(|read| read.now_or_never());
    assert_eq!(granted.each_ref().map(Option::is_some), [true, false, true]);

    // The last read is granted its share, and gives up before it has seen that.
    drop((stalled, granted));
    assert_eq!(held(&budget), 64 * MIB);
    drop(reads);
    assert_eq!(held(&budget), 0);
}

#[test]
fn read_that_exceeds_the_whole_budget_still_runs() {
    let share = budget().account().reserve(300 * MIB).now_or_never();
    assert_eq!(share.map(|share| share.bytes()), Some(300 * MIB));
}

#[test]
fn timeout_shrinks_with_free_memory_but_only_for_a_connection_that_holds_some() {
    let budget = budget();
    let (holder, other) = (budget.account(), budget.account());

    for (mib, expected) in [(96, 60), (97, 5), (256, 5), (257, 1)] {
        let _share = holder.take(mib * MIB);
        assert_eq!(holder.send_timeout().as_secs(), expected, "{mib} MiB");
        assert_eq!(other.send_timeout().as_secs(), 60);
    }
}

#[test]
fn only_a_caller_that_lags_is_refused_a_chunk() {
    let budget = budget();
    let (lagging, healthy) = (budget.account(), budget.account());
    let chunk = Bytes::from(vec![7; MIB]);

    let unread: Vec<Bytes> = std::iter::from_fn(|| lagging.hold(chunk.clone())).collect();
    assert_eq!(unread.len(), 128);
    assert!((0..10).all(|_nth| healthy.hold(chunk.clone()).is_some()));

    drop(unread);
    assert_eq!(held(&budget), 0);
}
