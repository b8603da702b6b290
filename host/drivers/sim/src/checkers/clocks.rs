//! Checks that no group's civil time stays ahead of the voters' clocks.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_ledger::Views;
use quorate_types::{GroupId, NodeId};

use crate::invariant::{Invariant, Verdict};
use crate::runtime::wall;

/// The smallest step, the tolerance of a leader's own clock, and a second for clocks to drift.
const AHEAD_MAX: Duration = Duration::from_millis(3_500);

/// Checks a group of a settled cluster, in which these voters are up.
pub(crate) fn check_final(views: &Views, group: GroupId, voters: &BTreeSet<NodeId>) -> Verdict {
    let mut clocks: Vec<_> = voters.iter().map(|voter| wall(*voter)).collect();
    clocks.sort_unstable();
    let (Some(ledger), Some(median)) = (views.group(group), clocks.get(clocks.len() / 2)) else {
        return Ok(());
    };
    let ahead = ledger.civil_time().since(*median);
    if ahead > AHEAD_MAX {
        return Invariant::Clock
            .violated(format!("group {group} is {ahead:?} ahead of the voters"));
    }
    Ok(())
}
