//! Exit codes, and the mapping from an error to its exit code and suggested next step.

use std::path::Path;
use std::process::ExitCode;

use quorate_client::ClientError;
use quorate_types::ErrorCode;
use quorate_types::problem::{Problem, ProblemKind};

use crate::output::{notice, notice_lines, progress};

/// Non-zero exit codes. Scripts depend on the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Conflict = 4,
    /// The token is missing or wrong, or the cluster denied the request.
    Denied = 5,
    /// The cluster has no quorum, is unreachable, or timed out.
    NoQuorum = 6,
    CheckFailed = 7,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// An error for which the command has chosen the exit code and the next step.
#[derive(Debug, thiserror::Error)]
#[error("{message}{}", details.iter().map(|line| format!("\n  {line}")).collect::<String>())]
pub(crate) struct ExitError {
    pub(crate) exit: Exit,
    pub(crate) message: String,
    /// Printed after `next:`. May be empty.
    pub(crate) next: String,
    /// Lines printed below the message, such as the end of a log.
    details: Vec<String>,
}

pub(crate) fn fatal(
    exit: Exit,
    message: impl Into<String>,
    next: impl Into<String>,
) -> anyhow::Error {
    ExitError { exit, message: message.into(), next: next.into(), details: Vec::new() }.into()
}

/// Adds lines to print below an error, whose own message always stays on one line.
pub(crate) fn with_details(
    error: anyhow::Error,
    lines: impl IntoIterator<Item = impl Into<String>>,
) -> anyhow::Error {
    let ((exit, next), (message, mut details)) = (classify(&error), describe(&error));
    details.extend(lines.into_iter().map(Into::into));
    ExitError { exit, message, next, details }.into()
}

/// An error and its causes on one line, and the details to print below.
pub(crate) fn describe(error: &anyhow::Error) -> (String, Vec<String>) {
    let mut details = Vec::new();
    let causes = error.chain().map(|cause| match cause.downcast_ref::<ExitError>() {
        Some(own) => {
            details.extend(own.details.iter().map(|line| format!("  {line}")));
            own.message.clone()
        }
        None => cause.to_string(),
    });
    (causes.collect::<Vec<_>>().join(": "), details)
}

/// Held while an error is reported, so that the watchdog and the command do not both report one.
static REPORTING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// Prints an error with its causes and next step, and returns its exit code.
pub(crate) fn report(error: &anyhow::Error, (exit, next): (Exit, String)) -> ExitCode {
    let _only = REPORTING.lock();
    print(error, &next);
    exit.into()
}

/// Runs `cleanup`, prints the error and ends the process, from any thread.
pub(crate) fn abort(error: &anyhow::Error, cleanup: impl FnOnce()) -> ! {
    let _only = REPORTING.lock();
    cleanup();
    let (exit, next) = classify(error);
    print(error, &next);
    std::process::exit(exit as i32)
}

fn print(error: &anyhow::Error, next: &str) {
    progress::clear();
    let (message, details) = describe(error);
    notice(&format!("error: {message}"));
    notice_lines(details);
    if !next.is_empty() {
        notice(&format!("next: {next}"));
    }
}

/// Reads a file named on the command line, and suggests `next` on failure.
pub(crate) fn read(file: &Path, next: &str) -> anyhow::Result<Vec<u8>> {
    std::fs::read(file).map_err(|error| {
        fatal(Exit::NotFound, format!("cannot read {}: {error}", file.display()), next)
    })
}

/// Returns the exit code and next step from the outermost cause that defines them.
pub(crate) fn classify(error: &anyhow::Error) -> (Exit, String) {
    classify_with(error, "`quorate cluster status`")
}

/// Like [`classify`], but suggests `list_hint` after a not-found or conflict error.
pub(crate) fn classify_with(error: &anyhow::Error, list_hint: &str) -> (Exit, String) {
    for cause in error.chain() {
        if let Some(fatal) = cause.downcast_ref::<ExitError>() {
            return (fatal.exit, fatal.next.clone());
        }
        if let Some(error) = cause.downcast_ref::<ClientError>() {
            return classify_client_error(error, list_hint);
        }
        if cause.is::<crate::launch::FaultArgError>() {
            return (Exit::Usage, String::new());
        }
    }
    (Exit::Failed, String::new())
}

const CHECK_LEADER: &str = "check for a leader with `quorate cluster status`, then retry";
/// Advice that needs no answer from the cluster.
pub(crate) const CHECK_NODES: &str = "check that a majority of the nodes is running and reachable, \
    and read their logs; or retry with another --url or a longer --timeout";

fn classify_client_error(error: &ClientError, list_hint: &str) -> (Exit, String) {
    const CHECK_URL: &str = "check that a node is running at --url or QUORATE_URL, or start a \
        local cluster with `quorate dev`";
    if error.is_tls() {
        let next = "check the URL's scheme and host name, and pass the cluster's `ca.pem` with \
                    --ca-cert or QUORATE_CA_CERT";
        return (Exit::Denied, next.to_owned());
    }
    match error {
        ClientError::Refused(problem) => (exit_for(problem.kind), hint(problem, list_hint)),
        ClientError::Unreachable { .. } | ClientError::Broken { .. } => {
            (Exit::NoQuorum, CHECK_URL.to_owned())
        }
        ClientError::Timeout { .. } => (Exit::NoQuorum, CHECK_NODES.to_owned()),
        ClientError::Address(_) => (Exit::Usage, CHECK_URL.to_owned()),
        ClientError::Gap { .. } => {
            let hint = "resume with --after and the last revision printed, or with --initial for \
                        gossip keys";
            (Exit::NoQuorum, hint.to_owned())
        }
        ClientError::Garbled { .. } if error.is_too_large_for_proxy() => (
            Exit::Failed,
            "raise the proxy's limit, or pass a node's own address as --url".to_owned(),
        ),
        ClientError::Garbled { .. } | ClientError::Setup(_) => {
            (Exit::Failed, "check that --url points at a Quorate node's API".to_owned())
        }
    }
}

const fn exit_for(kind: ProblemKind) -> Exit {
    match kind {
        ProblemKind::Invalid
        | ProblemKind::Across
        | ProblemKind::TooLarge
        | ProblemKind::MethodNotAllowed => Exit::Usage,
        ProblemKind::Unauthorized | ProblemKind::Forbidden | ProblemKind::Denied => Exit::Denied,
        ProblemKind::NotFound | ProblemKind::Compacted => Exit::NotFound,
        ProblemKind::Conflict | ProblemKind::Full => Exit::Conflict,
        ProblemKind::Agent | ProblemKind::Internal => Exit::Failed,
        ProblemKind::Busy | ProblemKind::Unavailable | ProblemKind::Timeout => Exit::NoQuorum,
    }
}

const CHECK_RELEASE: &str =
    "check that --url is a Quorate node, and that it is not older than this CLI";

const HINTS: [(ErrorCode, &str); 5] = [
    (ErrorCode::NoSuchRoute, CHECK_RELEASE),
    (ErrorCode::MethodNotAllowed, CHECK_RELEASE),
    (ErrorCode::AskAServer, "pass the address of a server with --url"),
    (
        ErrorCode::PermissionDenied,
        "pass a namespace that the token may use with -n, or ask \
         an admin for another token; `quorate token create --help` lists the roles",
    ),
    (
        ErrorCode::UntrustedPublisher,
        "list trusted publishers and their grants with `quorate plugin publishers`; add one with \
         `quorate plugin trust KEY --name NAME`",
    ),
];

/// Whether a message already has advice, after which a second hint would be redundant.
fn names_a_command(text: &str) -> bool {
    text.contains("quorate ") || text.contains("`--")
}

/// Chooses the next step for a server error. The server's own hints name HTTP routes, so a CLI
/// command replaces them where one exists.
fn hint(problem: &Problem, list_hint: &str) -> String {
    let Problem { kind, detail, next, .. } = problem;
    let code = problem.code();
    if let Some((_code, hint)) = HINTS.iter().find(|(known, _hint)| *known == code) {
        return (*hint).to_owned();
    }
    // The server has listed the valid names.
    if code == ErrorCode::UnknownName {
        return next.clone();
    }
    if names_a_command(detail) {
        return String::new();
    }

    match kind {
        ProblemKind::Unauthorized => {
            "pass the token with --token or QUORATE_TOKEN; `quorate dev` prints it, \
             `quorate node start` writes it to DIR/admin-token, and an admin can create one with \
             `quorate token create`"
        }
        ProblemKind::NotFound => return format!("list what exists with {list_hint}"),
        ProblemKind::Conflict => return format!("check the current state with {list_hint}"),
        ProblemKind::Unavailable => CHECK_LEADER,
        ProblemKind::Timeout => {
            "check `quorate cluster status` for a leader and `quorate agent ls` for a free \
             agent, then retry"
        }
        ProblemKind::Agent => "list the agents and their capabilities with `quorate agent ls`",
        ProblemKind::Denied => "",
        ProblemKind::Invalid
        | ProblemKind::TooLarge
        | ProblemKind::Full
        | ProblemKind::Forbidden
        | ProblemKind::MethodNotAllowed
        | ProblemKind::Internal
        | ProblemKind::Across
        | ProblemKind::Compacted
        | ProblemKind::Busy => {
            if next.contains("GET /v1") {
                ""
            } else {
                next.as_str()
            }
        }
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::Context as _;

    #[test]
    fn exit_code_survives_added_context() {
        let missing = Problem::new(ProblemKind::NotFound, "t1 does not exist", "");
        let error = Err::<(), _>(ClientError::Refused(Box::new(missing)))
            .context("cannot read the task")
            .expect_err("is an error");
        assert_eq!(classify(&error).0, Exit::NotFound);
        let checked = fatal(Exit::CheckFailed, "2 lost", "quorate events");
        assert_eq!(classify(&checked), (Exit::CheckFailed, "quorate events".to_owned()));
        assert_eq!(classify(&anyhow::anyhow!("disk")).0, Exit::Failed);
    }
}
