//! Stable names for the causes of errors. Programs branch on these, so that any text can change.

use std::fmt;

const TAG_START: &str = " [code: ";

/// Declares the codes, each with its name in JSON.
macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident = $name:literal,)*) => {
        /// The cause of an error: either its kind, or a case of a kind that programs tell apart.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $($(#[$doc])* $code,)*
        }

        impl ErrorCode {
            /// Every code of this release.
            pub const ALL: &[Self] = &[$(Self::$code),*];

            /// The value of a problem's field `code`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)*
                }
            }
        }
    };
}

codes! {
    /// The request is invalid.
    Invalid = "invalid",
    /// The bearer token is missing or unknown.
    Unauthorized = "unauthorized",
    /// The host name or the origin is not served.
    Forbidden = "forbidden",
    /// The cluster does not trust the submitted content.
    Denied = "denied",
    /// The resource does not exist.
    NotFound = "not-found",
    /// The route does not support this method.
    MethodNotAllowed = "method-not-allowed",
    /// The request conflicts with the current state.
    Conflict = "conflict",
    /// The requested revision has been compacted.
    Compacted = "compacted",
    /// An atomic operation spans several partition keys.
    Across = "across-segments",
    /// The request exceeds a size limit.
    TooLarge = "too-large",
    /// A queue is full.
    Busy = "busy",
    /// A capacity is exhausted.
    Full = "full",
    /// The node hit an internal error.
    Internal = "internal",
    /// The agent failed.
    Agent = "agent",
    /// No quorum is reachable.
    Unavailable = "unavailable",
    /// The deadline passed.
    Timeout = "timeout",

    /// The request needs a higher feature level than the cluster has.
    NeedsUpgrade = "needs-upgrade",
    /// A call that is not idempotent may have run.
    InDoubt = "in-doubt",
    /// The token's role or namespaces do not allow the request.
    PermissionDenied = "permission-denied",
    /// Only a server may serve the request, and this node is a worker node.
    AskAServer = "ask-a-server",
    /// A hosted agent blames the caller's input.
    InputRefused = "input-refused",
    /// The condition of a write to a key is false.
    ConditionFailed = "condition-failed",
    /// `If-Match` or `If-None-Match` is false.
    PreconditionFailed = "precondition-failed",
    /// The node has no such route.
    NoSuchRoute = "no-such-route",
    /// A field, parameter, slot or built-in policy has another name.
    UnknownName = "unknown-name",
    /// A plugin is signed by a key that the cluster does not trust.
    UntrustedPublisher = "untrusted-publisher",
    /// The request's body did not arrive in time.
    BodyTooSlow = "body-too-slow",
    /// The request's body is compressed.
    UnsupportedEncoding = "unsupported-encoding",
}

impl ErrorCode {
    /// The code with this name, or `None` for one of a later release.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// Appends the code to the reason of a [`RequestError`](super::RequestError). The ledger
    /// stores that type, so its reason is the only place that can carry a code to another node.
    pub fn mark(self, reason: &str) -> String {
        format!("{reason}{}", self.tag())
    }

    pub(super) fn is_marked_in(self, text: &str) -> bool {
        text.contains(&self.tag())
    }

    /// Removes the marks of [`Self::mark`] from a text that is shown or stored.
    pub fn unmark(text: String) -> String {
        if !text.contains(TAG_START) {
            return text;
        }
        Self::ALL.iter().fold(text, |text, code| text.replace(&code.tag(), ""))
    }

    fn tag(self) -> String {
        format!("{TAG_START}{self}]")
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
