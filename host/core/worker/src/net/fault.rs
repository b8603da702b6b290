//! The ways in which a request, a channel or a transfer fails.

use std::fmt;

use quorate_types::problem::{Problem, ProblemKind};

use crate::failure::Failure;

/// The reason why a request, a channel or a transfer has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node has refused.
    Refused(Box<Problem>),
    /// No node has answered, and another try may succeed. A proxy's error page counts as this, and so
    /// does the refusal of credentials that are being replaced.
    Lost(String),
    /// A proxy or the protocol limits the size of requests.
    TooLarge(String),
    /// Another try cannot help, as with a certificate that is not trusted.
    Unusable(String),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(problem) => f.write_str(&problem.detail),
            Self::Lost(cause) | Self::TooLarge(cause) | Self::Unusable(cause) => f.write_str(cause),
        }
    }
}

impl Fault {
    pub(crate) fn unexpected() -> Self {
        Self::Unusable("the node's answer is of another kind than the request".to_owned())
    }

    pub(crate) fn kind(&self) -> Option<ProblemKind> {
        if let Self::Refused(problem) = self { Some(problem.kind) } else { None }
    }

    /// Whether a lease, a call or a registration has ended.
    pub fn has_ended(&self) -> bool {
        matches!(self.kind(), Some(ProblemKind::NotFound | ProblemKind::Conflict))
    }

    /// Whether a queue, a table or a disk is full.
    pub(crate) fn lacks_space(&self) -> bool {
        matches!(self.kind(), Some(ProblemKind::Busy | ProblemKind::Full))
    }

    /// Whether a node cannot reach the servers that the request needs.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.kind(), Some(ProblemKind::Unavailable | ProblemKind::Timeout))
    }

    /// Whether the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Lost(_)) || self.is_outage() || self.kind() == Some(ProblemKind::Busy)
    }

    /// The failure of the attempt that could not do `action`.
    pub(crate) fn failure(&self, action: &str) -> Failure {
        let reason = format!("{action}: {self}");
        if self.lacks_space() {
            return Failure::no_space(reason);
        }

        let may_pass = matches!(self, Self::Refused(problem) if problem.status >= 500);
        let mut failure =
            if may_pass { Failure::retryable(reason) } else { Failure::needs_repair(reason) };
        failure.has_lost_lease = self.has_ended();
        failure
    }
}
