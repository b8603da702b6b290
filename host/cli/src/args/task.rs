//! Arguments of `quorate task`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::builder::{NonEmptyStringValueParser, TypedValueParser as _};
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use quorate_types::limits::{LEASE_MS_MAX, LEASE_MS_MIN};
use quorate_types::parse::{self, Unit};
use quorate_types::queue::LabelFilter;
use quorate_types::{TaskId, TaskState, Time};

use super::strings::{Key, Label, Name, Text};
use super::value::{self, MILLISECOND, SECOND};

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Submit a task. Returns once a quorum has stored it on disk.
    #[command(after_help = "\
Examples:
  quorate task submit --capability echo --input hello
  quorate task submit --capability index --file main.rs --key main.rs --wait
  quorate task submit -c mail --delay 10m --attempts 5 --backoff 2s --run-timeout 1m
  quorate task submit -c report --at 2030-01-02T06:00:00+01:00
  quorate task submit --spec task.json
  quorate task submit --graph pipeline.json --key nightly-7
  producer | quorate task submit --capability echo --file -")]
    Submit(Box<SubmitArgs>),
    /// List tasks, ordered by id.
    #[command(visible_alias = "list")]
    #[command(after_help = "\
Examples:
  quorate task ls --state queued
  quorate task ls --waiting
  quorate task ls --key order-42
  quorate task ls --roots --newest
  quorate task ls --label customer=42 --capability mail --newest
  quorate task ls --queue default --limit 500 -o jsonl")]
    Ls(TaskLsArgs),
    /// Show a task and its result, or the entries that it waits for.
    #[command(after_help = "Example:\n  quorate task get t0000000000000001 -o json")]
    Get {
        /// Task id.
        id: TaskId,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Show the progress that a task's agent has reported.
    #[command(after_help = "Example:\n  quorate task progress t0000000000000001")]
    Progress {
        /// Task id.
        id: TaskId,
    },
    /// Print a task's output as it is produced, up to the whole result. Exits 1 unless it completes.
    ///
    /// If another attempt starts the output over after some was printed, the command exits 4.
    #[command(after_help = "Example:\n  quorate task output t0000000000000001")]
    Output {
        /// Task id.
        id: TaskId,
        /// Go on when the output starts over, and print it again. In JSON, its offset is then 0.
        #[arg(long)]
        restarts: bool,
    },
    /// Print the events that a task emits, one per line, until it ends.
    #[command(after_help = "\
Examples:
  quorate task events t0000000000000001
  quorate task events t0000000000000001 --no-follow -o jsonl")]
    Events {
        /// Task id.
        id: TaskId,
        #[command(flatten)]
        range: EventRange,
    },
    /// Explain each attempt: the agent that the balancer chose, and what the failure policy decided.
    ///
    /// For a workflow, the command also names running and failing steps, unread signals, and the
    /// commands that end a pause.
    #[command(after_help = "Example:\n  quorate task why t0000000000000001")]
    Why {
        /// Task id.
        id: TaskId,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Follow a task and its progress until it ends. Exits 1 unless it completes.
    ///
    /// A failing step or a pause, also of a child, is printed on standard error, and the wait goes on.
    #[command(after_help = "Example:\n  quorate task watch t0000000000000001")]
    Watch {
        /// Task id.
        id: TaskId,
    },
    /// Send a signal to a task, which need not wait for it yet. Repeating a signal changes nothing.
    #[command(after_help = "\
Examples:
  quorate task signal t0000000000000001 approval --input yes
  quorate task signal t0000000000000001 review --file review.json")]
    Signal {
        /// Task id.
        id: TaskId,
        /// Signal name.
        name: Name,
        /// Signal value, as text.
        #[arg(short, long, group = "content")]
        input: Option<Text>,
        /// Read the value from a file (`-` for stdin). A value over 64 KiB is stored as a blob.
        #[arg(short, long, group = "content", value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Show a task and its descendants.
    #[command(after_help = "Example:\n  quorate task tree t0000000000000001")]
    Tree {
        /// Task id.
        id: TaskId,
        /// Maximum number of tasks to show.
        #[arg(
            short, long, default_value_t = 1000,
            value_parser = clap::value_parser!(u32).range(1..=1000)
        )]
        limit: u32,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// List a task's steps, children, signals and sleeps, with their values.
    #[command(after_help = "Example:\n  quorate task journal t0000000000000001")]
    Journal {
        /// Task id.
        id: TaskId,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Cancel tasks and their attached children, and let their workflows compensate.
    ///
    /// The command waits up to five seconds for the tasks to end, and then says what remains.
    /// A filter without --state, or --all, selects unfinished tasks.
    #[command(after_help = "\
Examples:
  quorate task cancel t0000000000000001
  quorate task cancel t0000000000000001 --grace 0
  quorate task cancel --label customer=42 --capability mail")]
    Cancel {
        #[command(flatten)]
        selection: TaskSelection,
        /// Limit the time for compensating, which by default has no limit. 0 ends the tasks at once.
        #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, ..))]
        grace: Option<Duration>,
    },
    /// Queue dead-lettered, cancelled or retrying tasks again, with their attempt counts reset.
    ///
    /// A filter without --state, or --all, selects dead letters.
    #[command(after_help = "\
Examples:
  quorate task retry t0000000000000001
  quorate task retry t0000000000000001 --from upload
  quorate task retry t0000000000000001 --from pay --result '{\"receipt\": 7}'
  quorate task retry --state dead-letter --queue mail
  quorate task retry --paused
  quorate task retry --label customer=42 --capability mail")]
    Retry {
        #[command(flatten)]
        selection: TaskSelection,
        /// Run a workflow again from this step, or from an entry that new code skips. The entry and
        /// whatever began after it are forgotten.
        #[arg(long, value_name = "STEP", requires = "ids", conflicts_with = "all", conflicts_with_all = FILTERS)]
        from: Option<Name>,
        /// Record this result for the step of --from, instead of running the step again.
        #[arg(long, value_name = "JSON", requires = "from", conflicts_with = "all", conflicts_with_all = FILTERS, allow_negative_numbers = true)]
        result: Option<Text>,
        /// Select the paused runs, except those that have paused after a step's effect.
        #[arg(long, group = "selection", conflicts_with_all = ["ids", "state"])]
        paused: bool,
    },
    /// Delete finished tasks with their descendants. A filter without --state selects all that are finished.
    ///
    /// A task with an unfinished descendant stays, and the exit code is 4.
    #[command(
        visible_alias = "delete",
        after_help = "\
Examples:
  quorate task rm t0000000000000001
  quorate task rm --state dead-letter --queue mail
  quorate task rm --label schedule=nightly
  quorate task rm --label customer=42"
    )]
    Rm {
        #[command(flatten)]
        selection: TaskSelection,
        /// Also exit 4 if the filter matches an unfinished task. Descendants are deleted either way.
        #[arg(long)]
        tree: bool,
        /// Delete only the tasks with these ids, and keep their children.
        #[arg(long, conflicts_with_all = FILTERS, conflicts_with_all = ["all", "tree"])]
        keep_children: bool,
    },
}

// The flags that `task events` and `session watch` share.
#[derive(Debug, Args)]
pub(crate) struct EventRange {
    /// Resume after the event with this offset. 0 starts at the oldest event that is kept.
    #[arg(long, value_name = "OFFSET", default_value_t = 0)]
    pub(crate) after: u64,
    /// Exit after the latest event, instead of waiting for more.
    #[arg(long)]
    pub(crate) no_follow: bool,
}

const FILTERS: [&str; 4] = ["state", "queue", "labels", "capabilities"];

/// Tasks named by their ids, or by a filter on the namespace.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("selection").required(true).multiple(true)))]
pub(crate) struct TaskSelection {
    /// Task ids.
    #[arg(group = "selection", value_name = "ID", conflicts_with_all = FILTERS)]
    pub(crate) ids: Vec<TaskId>,
    /// Select every task in this state.
    #[arg(short, long, value_enum, group = "selection")]
    pub(crate) state: Option<TaskStateArg>,
    /// Select only tasks in this queue.
    #[arg(short, long, group = "selection")]
    pub(crate) queue: Option<Name>,
    /// Select only tasks with this label, or without a value, with any value of it. Repeatable.
    #[arg(long = "label", group = "selection", value_name = "NAME[=VALUE]")]
    pub(crate) labels: Vec<LabelFilter>,
    /// Select only tasks that require this capability. Repeatable.
    #[arg(short, long = "capability", group = "selection", value_name = "CAPABILITY")]
    pub(crate) capabilities: Vec<Name>,
    /// Select from the whole namespace, without a filter.
    #[arg(long, group = "selection", conflicts_with = "ids", conflicts_with_all = FILTERS)]
    all: bool,
}

/// The flags of [`TaskArgs`] that a file replaces.
const TASK_FLAGS: [&str; 19] = [
    "capabilities",
    "content",
    "queue",
    "priority",
    "labels",
    "fairness_key",
    "routing_key",
    "cost",
    "content_type",
    "deterministic",
    "byzantine",
    "attempts",
    "backoff",
    "backoff_max",
    "queue_timeout",
    "start_timeout",
    "heartbeat_timeout",
    "run_timeout",
    "retention",
];

#[derive(Debug, Args)]
#[command(mut_args(|arg| match arg.get_id().as_str() {
    "capabilities" => arg.required_unless_present("graph"),
    _ => arg,
}))]
pub(crate) struct SubmitArgs {
    #[command(flatten)]
    pub(crate) task: TaskArgs,
    /// Submit tasks that run after each other, from a JSON file (`-` for stdin) in the format of
    /// POST /v1/tasks:graph. --key and --wait cover all of them.
    #[arg(
        long, value_name = "FILE", conflicts_with_all = TASK_FLAGS,
        conflicts_with_all = ["spec", "delay", "at", "finish_by"]
    )]
    pub(crate) graph: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) once: OneOffArgs,
}

// The flags that `task submit` and `session send` share, and that a schedule cannot have.
#[derive(Debug, Args)]
pub(crate) struct OneOffArgs {
    /// Idempotency key. Resubmitting the same task with the same key returns the existing task.
    #[arg(short, long, conflicts_with = "spec")]
    pub(crate) key: Option<Key>,
    /// Start no earlier than this long after the cluster accepts the task.
    #[arg(
        long, value_name = "DURATION", conflicts_with_all = ["spec", "at"],
        value_parser = value::duration(SECOND, ..)
    )]
    pub(crate) delay: Option<Duration>,
    /// Start no earlier than this time: RFC 3339 with an offset, or a Unix time.
    #[arg(
        long, visible_alias = "not-before", aliases = ["start-at", "start-time"],
        value_name = "TIME", conflicts_with = "spec", value_parser = parse::time
    )]
    pub(crate) at: Option<Time>,
    /// Make the task a dead letter if it is unfinished by then: a time, or from now, such as 2h.
    #[arg(long = "deadline", value_name = "WHEN", conflicts_with = "spec", value_parser = parse_when)]
    pub(crate) finish_by: Option<Time>,
    /// Follow the task until it ends, and print its failures meanwhile. Exits 1 unless it completes.
    #[arg(short, long)]
    pub(crate) wait: bool,
}

// The flags that `task submit`, `session send` and `schedule add` share.
#[derive(Debug, Args)]
pub(crate) struct TaskArgs {
    /// Capability that the agent must have. Repeat to require several.
    #[arg(short, long = "capability", required_unless_present = "spec")]
    pub(crate) capabilities: Vec<Name>,
    /// Task input, as text.
    #[arg(short, long, group = "content")]
    pub(crate) input: Option<Text>,
    /// Read the input from a file (`-` for stdin). Input over 64 KiB is stored as a blob.
    #[arg(short, long, group = "content", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Read the whole task from a JSON file (`-` for stdin), in the format of POST /v1/tasks.
    #[arg(long, value_name = "FILE", conflicts_with_all = TASK_FLAGS)]
    pub(crate) spec: Option<PathBuf>,
    /// Queue name.
    #[arg(short, long, default_value = "default")]
    pub(crate) queue: Name,
    /// Priority from 0 to 9. Higher runs first.
    #[arg(short, long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(0..=9))]
    pub(crate) priority: u8,
    /// Label to attach. Repeatable.
    #[arg(short, long = "label", value_parser = Label::of_task, value_name = "NAME=VALUE")]
    pub(crate) labels: Vec<Label>,
    /// Share the slots with other keys of the same priority, such as other tenants.
    #[arg(long, value_name = "KEY")]
    #[arg(value_parser = NonEmptyStringValueParser::new().map(Name::from))]
    pub(crate) fairness_key: Option<Name>,
    /// Affinity key. A policy such as `bounded-hash` routes tasks with equal keys to one agent.
    #[arg(long, value_name = "KEY")]
    #[arg(value_parser = NonEmptyStringValueParser::new().map(Key::from))]
    pub(crate) routing_key: Option<Key>,
    /// Estimate of the effort, for the balancing policy.
    #[arg(long)]
    pub(crate) cost: Option<u32>,
    /// Media type of the input.
    #[arg(long, default_value = "application/octet-stream")]
    pub(crate) content_type: Text,
    /// Declare that every honest agent returns a byte-identical result.
    #[arg(long)]
    pub(crate) deterministic: bool,
    /// Tolerate N Byzantine nodes by requiring N+1 matching results.
    #[arg(
        long, value_name = "N", default_value_t = 0, requires = "deterministic",
        value_parser = clap::value_parser!(u8).range(0..=5)
    )]
    pub(crate) byzantine: u8,
    /// Attempts before the task becomes a dead letter, counting those lost with a worker.
    /// Without this flag, the task may fail 3 times.
    #[arg(
        long, alias = "max-attempts", value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=1000)
    )]
    pub(crate) attempts: Option<u32>,
    /// Wait after the first failed attempt, 200ms by default. Each further failure doubles it.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, ..))]
    pub(crate) backoff: Option<Duration>,
    /// Longest wait between two attempts. The default is 30s, or --backoff if that is longer.
    #[arg(
        long, alias = "max-backoff", value_name = "DURATION",
        value_parser = value::duration(SECOND, ..)
    )]
    pub(crate) backoff_max: Option<Duration>,
    /// Make the task a dead letter if no agent has taken it this long after its submission.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, MILLISECOND..))]
    pub(crate) queue_timeout: Option<Duration>,
    /// End an attempt that its agent has not started this long after the lease.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, MILLISECOND..))]
    pub(crate) start_timeout: Option<Duration>,
    /// End an attempt whose agent is silent for this long. This is the lease's TTL.
    #[arg(
        long, value_name = "DURATION",
        value_parser = value::duration(
            SECOND,
            Duration::from_millis(LEASE_MS_MIN)..=Duration::from_millis(LEASE_MS_MAX),
        )
    )]
    pub(crate) heartbeat_timeout: Option<Duration>,
    /// End an attempt that has run for this long.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, MILLISECOND..))]
    pub(crate) run_timeout: Option<Duration>,
    /// Retain the task and its result for this long after it ends. By default that is 24h, and a
    /// dead letter stays until it is retried or removed.
    #[arg(long, value_name = "DURATION", value_parser = value::duration(SECOND, ..))]
    pub(crate) retention: Option<Duration>,
}

/// Parses a time, or a duration with a unit, which counts from now.
fn parse_when(text: &str) -> Result<Time, String> {
    let error = match parse::time(text) {
        Ok(time) => return check_deadline(time).map(|()| time),
        Err(error) => error,
    };

    let duration = parse::duration(text, Unit::Seconds).map_err(|_neither| error.to_string())?;
    if duration.is_zero() {
        return Err("a deadline of zero leaves no time; omit it for no deadline".to_owned());
    }
    Ok(Time::ZERO + SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + duration)
}

/// Refuses a small number, which reads as a Unix time but was meant as a duration or as "none".
pub(crate) fn check_deadline(deadline: Time) -> Result<(), String> {
    const YEAR: Duration = Duration::from_secs(365 * 86_400);

    if deadline < Time::ZERO + YEAR {
        let forms = "give a later time, or --deadline with a unit, such as 30s; omit it for none";
        return Err(format!("the deadline is a time in 1970; {forms}"));
    }
    Ok(())
}

#[derive(Debug, Args)]
pub(crate) struct TaskLsArgs {
    /// List only tasks in this state.
    #[arg(short, long, value_enum)]
    pub(crate) state: Option<TaskStateArg>,
    /// List only tasks in this queue.
    #[arg(short, long)]
    pub(crate) queue: Option<Name>,
    /// List only tasks with this label, or without a value, with any value of it. Repeatable.
    #[arg(long = "label", value_name = "NAME[=VALUE]")]
    pub(crate) labels: Vec<LabelFilter>,
    /// List only tasks that require this capability. Repeatable.
    #[arg(short, long = "capability")]
    pub(crate) capabilities: Vec<Name>,
    /// Find the task that was submitted with this idempotency key.
    #[arg(short, long, visible_alias = "idempotency-key")]
    pub(crate) key: Option<Key>,
    /// List only tasks that wait for a signal, child, sleep or dependency. Their state is `queued`.
    #[arg(long)]
    pub(crate) waiting: bool,
    /// Leave out the tasks that --waiting lists.
    #[arg(long, conflicts_with = "waiting")]
    pub(crate) not_waiting: bool,
    /// List only runs that are paused after a failure. Their state is `retrying`.
    #[arg(long, conflicts_with = "waiting")]
    pub(crate) paused: bool,
    /// List only tasks without a parent.
    #[arg(long)]
    pub(crate) roots: bool,
    /// List the latest submissions first.
    #[arg(long)]
    pub(crate) newest: bool,
    /// Maximum number of tasks to list.
    #[arg(short, long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) limit: u32,
    /// Continue from the cursor printed after the previous page.
    #[arg(long)]
    pub(crate) cursor: Option<Text>,
    /// Read the node's local state without contacting the leader. May be out of date.
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum TaskStateArg {
    /// Waiting for an agent.
    Queued,
    /// Assigned to an agent.
    Leased,
    /// Failed, and waiting for the next attempt.
    Retrying,
    /// Finished successfully.
    Completed,
    /// Out of attempts, or past its deadline.
    #[value(alias = "dead_letter")]
    DeadLetter,
    /// Cancelled by a client.
    #[value(alias = "canceled")]
    Cancelled,
}

impl From<TaskStateArg> for TaskState {
    fn from(state: TaskStateArg) -> Self {
        match state {
            TaskStateArg::Queued => Self::Queued,
            TaskStateArg::Leased => Self::Leased,
            TaskStateArg::Retrying => Self::Retrying,
            TaskStateArg::Completed => Self::Completed,
            TaskStateArg::DeadLetter => Self::DeadLetter,
            TaskStateArg::Cancelled => Self::Cancelled,
        }
    }
}
