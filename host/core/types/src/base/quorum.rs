//! Quorum arithmetic.

/// Voters of a group. Seven survive three losses; more only slow every commit.
pub const VOTERS_MAX: usize = 7;

/// Why a group may not have so many voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VotersError {
    /// A set of an even size loses as few nodes as the next smaller one and has more to lose.
    #[error(
        "{0} voters survive no more losses than {smaller}; name an odd number: `quorate cluster voters set A,B,C`",
        smaller = .0 - 1
    )]
    Even(usize),
    /// A group without voters could never decide anything again.
    #[error("a group without voters decides nothing any more; name at least one")]
    Empty,
    /// More than a group may have.
    #[error("{0} voters; a group has at most {VOTERS_MAX}")]
    TooMany(usize),
}

/// Whether a group may have so many voters, from its beginning on.
///
/// # Errors
/// Unless they are 1, 3, 5 or 7.
pub const fn check_voters(voters: usize) -> Result<(), VotersError> {
    match voters {
        0 => Err(VotersError::Empty),
        even if even.is_multiple_of(2) => Err(VotersError::Even(even)),
        1..=VOTERS_MAX => Ok(()),
        many => Err(VotersError::TooMany(many)),
    }
}

/// The smallest majority of `voters` crash-prone voters (Raft): ⌊n/2⌋ + 1.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// How many of `voters` crash-prone voters, at least one, may be missing: a majority is left.
pub const fn spare(voters: usize) -> usize {
    voters - majority(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_odd_sets_of_one_to_seven_are_taken() {
        assert_eq!([1, 3, 5, 7].map(check_voters), [Ok(()); 4]);
        for even in [2, 4, 6, 8] {
            assert_eq!(check_voters(even), Err(VotersError::Even(even)));
        }
        assert_eq!(check_voters(0), Err(VotersError::Empty));
        assert_eq!(check_voters(9), Err(VotersError::TooMany(9)));
    }

    #[test]
    fn any_two_majorities_meet() {
        for voters in 1..=9 {
            assert!(2 * majority(voters) > voters, "{voters}");
        }
    }

    #[test]
    fn no_smaller_set_would_do() {
        for voters in 1..=9 {
            assert!(2 * (majority(voters) - 1) <= voters, "{voters}");
        }
        assert_eq!([1, 3, 5, 7].map(majority), [1, 2, 3, 4]);
    }

    #[test]
    fn without_the_spare_ones_a_majority_is_left() {
        assert_eq!([1, 2, 3, 4, 5, 7].map(spare), [0, 0, 1, 1, 2, 3]);
    }
}
