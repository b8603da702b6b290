//! `quorate schedule`: adds, lists, pauses and removes schedules.

use quorate_types::schedule::{ScheduleSpec, ScheduleView};
use quorate_types::service::Consistency;
use serde::Serialize;

use super::queue::state_text;
use super::task::payload_text;
use super::{Session, consistency, or_dash, time_text};
use crate::args::schedule::{ScheduleAddArgs, ScheduleCommand};
use crate::exit::{Exit, fatal};
use crate::output::{Table, warn};

#[derive(Serialize)]
pub(super) struct Removed<'a> {
    pub(super) name: &'a str,
    pub(super) removed: bool,
}

impl Session<'_> {
    pub(super) async fn schedule(&self, cmd: &ScheduleCommand) -> anyhow::Result<()> {
        match cmd {
            ScheduleCommand::Add(args) => self.add_schedule(args).await,
            ScheduleCommand::Ls(args) => {
                let listing = self.listing(args);
                let page = self.client.schedules(&listing, consistency(args.stale)).await?;
                self.output.list(&page, &page.schedules, rows)?;
                self.output.more(page.cursor.as_deref());
                Ok(())
            }
            ScheduleCommand::Get { name, stale } => {
                let id = self.scoped_name(name);
                self.output.item(&self.client.schedule(&id, consistency(*stale)).await?, fields)
            }
            ScheduleCommand::Pause { name } | ScheduleCommand::Resume { name } => {
                let id = self.scoped_name(name);
                if matches!(cmd, ScheduleCommand::Pause { .. }) {
                    self.client.pause_schedule(&id).await?;
                } else {
                    self.client.resume_schedule(&id).await?;
                }
                self.output.emit(&self.client.schedule(&id, Consistency::Linearizable).await?, line)
            }
            ScheduleCommand::Rm { name } => {
                self.client.remove_schedule(&self.scoped_name(name)).await?;
                let removed = Removed { name, removed: true };
                self.output.emit(&removed, |_removed| format!("schedule `{name}` removed"))
            }
        }
    }

    async fn add_schedule(&self, args: &ScheduleAddArgs) -> anyhow::Result<()> {
        let task = self.describe_task(&args.task).await?;
        if !task.delay.is_zero() {
            let message = "the field `delay_ms` is not allowed in a schedule";
            return Err(fatal(Exit::Usage, message, "remove it from the file"));
        }
        let mut spec = ScheduleSpec::new(&args.name, &args.cron, task.spec);
        spec.time_zone = args.time_zone.to_string();
        (spec.paused, spec.counts_lost) = (args.paused, task.counts_lost);
        let overlap = args.overlap.unwrap_or(spec.overlap);
        let spec = spec.with_overlap(overlap);
        let schedule = self.client.add_schedule(&spec).await?;
        spec.warnings().into_iter().for_each(warn);
        self.output.emit(&schedule, line)
    }
}

fn line(schedule: &ScheduleView) -> String {
    let next =
        schedule.next.map_or(String::new(), |at| format!("; next firing: {}", time_text(at)));
    format!("schedule `{}` is {}{next}", schedule.name, state_text(schedule.paused))
}

fn rows(schedules: &[ScheduleView]) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "STATE",
        "CRON",
        "TIME ZONE",
        "CAPABILITIES",
        "FIRED",
        "LAST",
        "NEXT",
    ]);
    for schedule in schedules {
        table.row([
            schedule.name.clone(),
            state_text(schedule.paused).to_owned(),
            schedule.cron.clone(),
            schedule.time_zone.clone(),
            schedule.task.capabilities.join(","),
            schedule.fired.to_string(),
            or_dash(schedule.last.map(time_text)),
            or_dash(schedule.next.map(time_text)),
        ]);
    }
    table
}

fn fields(schedule: &ScheduleView) -> Table {
    let mut table = Table::fields();
    table.field("name", &schedule.name);
    table.field("namespace", &schedule.namespace);
    table.field("state", state_text(schedule.paused));
    table.field("cron", &schedule.cron);
    table.field("time zone", &schedule.time_zone);
    table.field("overlap", schedule.overlap.name());
    table.field("queue", &schedule.task.queue);
    table.field("capabilities", schedule.task.capabilities.join(", "));
    table.field("input", payload_text(&schedule.task.input));
    table.field("created", time_text(schedule.created));
    table.field("next", or_dash(schedule.next.map(time_text)));
    table.field("fired", schedule.fired);
    table.field("last", or_dash(schedule.last.map(time_text)));
    table.field("last task", or_dash(schedule.last_task));
    table.field("last missed", or_dash(schedule.last_missed.map(time_text)));
    table
}
