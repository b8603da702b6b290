//! Arguments of `quorate schedule`.

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use quorate_types::schedule::{Overlap, TIME_ZONE_DEFAULT};

use super::queue::PageArgs;
use super::strings::{Name, Text};
use super::task::TaskArgs;
use super::value;

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Submit a task at the times of a cron expression.
    ///
    /// Each firing is submitted exactly once, also across a failover. If the cluster falls more
    /// than a minute behind a schedule, it submits only the latest firing that it missed. A daily
    /// schedule fires once on the day of a daylight-saving change.
    #[command(after_help = "\
Examples:
  quorate schedule add ping --cron '*/5 * * * *' --capability echo --input hello
  quorate schedule add report --cron '30 2 * * MON-FRI' --time-zone Europe/Berlin -c report
  quorate schedule add sync --cron '@every 90m' --capability sync --overlap skip
  quorate schedule add cleanup --cron @daily --spec task.json")]
    Add(Box<ScheduleAddArgs>),
    /// List schedules with their next and last firings.
    #[command(visible_alias = "list", after_help = "Example:\n  quorate schedule ls")]
    Ls(PageArgs),
    /// Show a schedule.
    #[command(after_help = "Example:\n  quorate schedule get report -o json")]
    Get {
        /// Schedule name.
        name: Name,
        /// Read the node's local state without contacting the leader. May be out of date.
        #[arg(long)]
        stale: bool,
    },
    /// Pause a schedule. The firings that fall into the pause are never submitted.
    #[command(after_help = "Example:\n  quorate schedule pause report")]
    Pause {
        /// Schedule name.
        name: Name,
    },
    /// Resume a paused schedule with its next firing.
    #[command(after_help = "Example:\n  quorate schedule resume report")]
    Resume {
        /// Schedule name.
        name: Name,
    },
    /// Remove a schedule. The tasks that it has submitted stay.
    #[command(visible_alias = "delete", after_help = "Example:\n  quorate schedule rm report")]
    Rm {
        /// Schedule name.
        name: Name,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ScheduleAddArgs {
    /// Schedule name: letters, digits, `.`, `_` and `-`.
    pub(crate) name: Name,
    /// Cron expression: minute, hour, day, month and weekday, optionally after a field for seconds.
    /// Or an interval, such as `@every 90m`.
    #[arg(long, value_name = "EXPRESSION")]
    pub(crate) cron: Text,
    /// IANA time zone in which the expression is read, such as Europe/Berlin.
    #[arg(
        long, visible_alias = "tz", alias = "timezone", value_name = "ZONE",
        default_value = TIME_ZONE_DEFAULT
    )]
    pub(crate) time_zone: Text,
    /// Treatment of a firing while the previous task is unfinished. The default is `allow`.
    #[arg(long, value_name = "RULE", value_parser = overlap())]
    pub(crate) overlap: Option<Overlap>,
    /// Add the schedule in the paused state.
    #[arg(long)]
    pub(crate) paused: bool,
    #[command(flatten)]
    pub(crate) task: TaskArgs,
}

fn overlap() -> impl TypedValueParser<Value = Overlap> {
    value::one_of(Overlap::ALL.map(|rule| (rule.name(), rule)).to_vec())
}
