//! Quorum arithmetic for Raft groups, and validation of voter counts.

use std::collections::BTreeSet;

use crate::id::NodeId;

/// Maximum voters of a group. Seven tolerate three failures; more would only slow every commit.
pub const VOTERS_MAX: usize = 7;

/// An invalid number of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VotersError {
    /// An even number tolerates no more failures than one voter fewer, and has more that can fail.
    #[error(
        "{0} voters tolerate no more failures than {smaller}; use an odd number: `quorate cluster voters set A,B,C`",
        smaller = .0 - 1
    )]
    Even(usize),
    /// A group without voters could never commit again.
    #[error("a group cannot commit without voters; name at least one")]
    Empty,
    /// More than [`VOTERS_MAX`].
    #[error("too many voters: {0}; a group has at most {VOTERS_MAX}")]
    TooMany(usize),
}

/// Checks that a group has 1, 3, 5 or 7 voters, a rule that applies from bootstrap on.
pub const fn check_voters(voters: usize) -> Result<(), VotersError> {
    match voters {
        0 => Err(VotersError::Empty),
        even if even.is_multiple_of(2) => Err(VotersError::Even(even)),
        1..=VOTERS_MAX => Ok(()),
        many => Err(VotersError::TooMany(many)),
    }
}

/// Like [`check_voters`], for a change of the voters from `old` to `new`.
///
/// Dropping one lost voter may leave an even number, and later changes may keep that number. The
/// quorum then is as large as before, so the group is no less safe or available than with the lost
/// voter.
pub fn check_voter_change(
    old: &BTreeSet<NodeId>,
    new: &BTreeSet<NodeId>,
    is_lost: impl Fn(NodeId) -> bool,
) -> Result<(), VotersError> {
    let drops_one_lost = new.len() + 1 == old.len()
        && new.is_subset(old)
        && old.difference(new).copied().all(is_lost);
    match check_voters(new.len()) {
        Err(VotersError::Even(count)) if drops_one_lost || count == old.len() => Ok(()),
        checked => checked,
    }
}

/// The smallest majority of `voters` crash-prone voters (Raft): ⌊n/2⌋ + 1.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The number of crashes that leave a majority. `voters` must be at least 1.
pub const fn fault_tolerance(voters: usize) -> usize {
    voters - majority(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_odd_voter_counts_up_to_seven_are_valid() {
        assert_eq!([1, 3, 5, 7].map(check_voters), [Ok(()); 4]);
        for even in [2, 4, 6, 8] {
            assert_eq!(check_voters(even), Err(VotersError::Even(even)));
        }
        assert_eq!(check_voters(0), Err(VotersError::Empty));
        assert_eq!(check_voters(9), Err(VotersError::TooMany(9)));
    }

    #[test]
    fn even_count_arises_only_by_dropping_one_lost_voter() {
        let check = |old: &[u64], new: &[u64]| {
            let [old, new] = [old, new].map(|ids| ids.iter().copied().map(NodeId).collect());
            check_voter_change(&old, &new, |node| node.0 >= 3)
        };
        assert_eq!(check(&[1, 2, 3], &[1, 2]), Ok(()));
        assert_eq!(check(&[1, 2], &[1, 4]), Ok(()));
        assert_eq!(check(&[1, 2], &[1, 2, 4]), Ok(()));
        assert_eq!(check(&[1, 2, 3], &[1, 3]), Err(VotersError::Even(2)));
        assert_eq!(check(&[1, 3, 4], &[1, 2]), Err(VotersError::Even(2)));
        assert_eq!(check(&[1, 2, 3, 4, 5], &[1, 2]), Err(VotersError::Even(2)));
        assert_eq!(check(&[3], &[]), Err(VotersError::Empty));
    }

    #[test]
    fn any_two_majorities_intersect() {
        for voters in 1..=9 {
            assert!(2 * majority(voters) > voters, "{voters}");
        }
    }

    #[test]
    fn majority_is_minimal() {
        for voters in 1..=9 {
            assert!(2 * (majority(voters) - 1) <= voters, "{voters}");
        }
        assert_eq!([1, 3, 5, 7].map(majority), [1, 2, 3, 4]);
    }

    #[test]
    fn fault_tolerance_leaves_a_majority() {
        assert_eq!([1, 2, 3, 4, 5, 7].map(fault_tolerance), [0, 0, 1, 1, 2, 3]);
    }
}
