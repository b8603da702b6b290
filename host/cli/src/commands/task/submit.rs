//! `quorate task submit` and `session send`, and the task or graph that flags or a file describe.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use quorate_client::GraphTask;
use quorate_types::http::{GraphInput, GraphTaskInput, TaskInput};
use quorate_types::limits::INLINE_BYTES_MAX;
use quorate_types::routing::{LABEL_COST, LABEL_ROUTING_KEY};
use quorate_types::session::SessionSettings;
use quorate_types::task::{LABEL_FAIRNESS_KEY, chosen_retention_ms};
use quorate_types::view::Submitted;
use quorate_types::{Payload, Retry, TaskSpec, Timeouts};

use crate::args::session::{SendArgs, SessionName};
use crate::args::strings::{label_map, to_strings};
use crate::args::task::{OneOffArgs, SubmitArgs, TaskArgs, check_deadline};
use crate::args::value::millis;
use crate::commands::{Session, content, now, time_text, upload, warn_of_capabilities};
use crate::exit::{Exit, fatal};
use crate::input;
use crate::output::{Table, notice, warn};

/// A task, with the settings that are not part of its spec.
pub(in crate::commands) struct DescribedTask {
    pub(in crate::commands) spec: TaskSpec,
    /// Whether the user set the attempt limit.
    pub(in crate::commands) counts_lost: bool,
    pub(in crate::commands) delay: Duration,
}

impl DescribedTask {
    /// Adds the idempotency key and the times of the flags.
    fn with_flags(mut self, args: &OneOffArgs) -> Self {
        if let Some(at) = args.at.filter(|at| *at < now()) {
            warn(format!("the start time {} has passed, so the task may start now", time_text(at)));
        }

        let spec = &mut self.spec;
        spec.idempotency_key = args.key.as_ref().map(String::from).or(spec.idempotency_key.take());
        spec.not_before = args.at.or(spec.not_before);
        spec.deadline = args.finish_by.or(spec.deadline);
        self.delay = args.delay.unwrap_or(self.delay);
        self
    }
}

impl Session<'_> {
    pub(super) async fn submit(&self, args: &SubmitArgs) -> anyhow::Result<()> {
        if let Some(path) = &args.graph {
            return self.submit_graph(path, &args.once).await;
        }

        let task = self.describe_task(&args.task).await?;
        let DescribedTask { spec, counts_lost, delay } = task.with_flags(&args.once);
        check_can_start(&spec, delay, spec.timeouts.queue_ms)?;

        let has_key = spec.idempotency_key.is_some();
        let submitted = self.client.submit_after(spec, counts_lost, delay).await?;
        self.report_submitted(submitted, has_key, &args.once).await
    }

    pub(in crate::commands) async fn submit_turn(&self, args: &SendArgs) -> anyhow::Result<()> {
        let (task, settings) = match &args.task.spec {
            Some(path) => self.written_turn(path, &args.session)?,
            None => (self.describe_task(&args.task).await?, SessionSettings::default()),
        };
        let DescribedTask { spec, counts_lost, delay } = task.with_flags(&args.once);
        // A turn's queue timeout starts only when the turn becomes current.
        check_can_start(&spec, delay, None)?;

        let session = self
            .client
            .session(&args.session.capability, &args.session.name)
            .in_namespace(&spec.namespace)
            .with_settings(args.settings.over(settings));
        let has_key = spec.idempotency_key.is_some();
        let submitted = session.submit_after(spec, counts_lost, delay).await?;
        self.report_submitted(submitted, has_key, &args.once).await
    }

    /// Prints the task's id, or with `--wait` follows the task.
    async fn report_submitted(
        &self,
        submitted: Submitted,
        has_key: bool,
        args: &OneOffArgs,
    ) -> anyhow::Result<()> {
        // Without a key of the user's, the task can only exist because the client retried.
        if has_key && submitted.existed {
            notice(&format!(
                "note: {} already has this key, so no new task was added",
                submitted.id
            ));
        } else if args.wait {
            notice(&format!("{} submitted", submitted.id));
        }
        if !args.wait {
            return self.output.emit(&submitted, |submitted| submitted.id.to_string());
        }
        self.watch(submitted.id).await
    }

    async fn submit_graph(&self, path: &Path, args: &OneOffArgs) -> anyhow::Result<()> {
        let graph: GraphInput = input::json(path, "task graph")?.map_err(invalid)?;
        let mut tasks = Vec::new();
        for GraphTaskInput { name, after, task } in graph.tasks {
            let DescribedTask { spec, counts_lost, delay } = self.written_task(path, task)?;
            let mut task = GraphTask::new(name, spec);
            (task.after, task.counts_lost, task.delay) = (after, counts_lost, delay);
            tasks.push(task);
        }
        let mut has_key = false;
        if let Some(GraphTask { spec, .. }) = tasks.first_mut() {
            spec.idempotency_key =
                args.key.as_ref().map(String::from).or(spec.idempotency_key.take());
            has_key = spec.idempotency_key.is_some();
        }
        let submitted = self.client.submit_graph(tasks).await?;
        if has_key && submitted.existed {
            notice("note: a graph already has this key, so no new task was added");
        }
        // Ids follow the order of the file.
        let by_id: BTreeMap<_, _> = submitted.tasks.iter().map(|(name, id)| (*id, name)).collect();
        if !args.wait {
            let mut table = Table::new(&["ID", "NAME"]);
            by_id.iter().for_each(|(id, name)| table.row([id.to_string(), (*name).clone()]));
            return self.output.item(&submitted, |_submitted| table);
        }
        by_id.iter().for_each(|(id, name)| notice(&format!("{id} submitted as `{name}`")));
        for id in by_id.into_keys() {
            self.watch(id).await?;
        }
        Ok(())
    }

    pub(in crate::commands) async fn describe_task(
        &self,
        args: &TaskArgs,
    ) -> anyhow::Result<DescribedTask> {
        match &args.spec {
            Some(path) => {
                self.written_task(path, input::json(path, "task spec")?.map_err(invalid)?)
            }
            None => Ok(DescribedTask {
                spec: self.spec_from_flags(args).await?,
                counts_lost: args.attempts.is_some(),
                delay: Duration::ZERO,
            }),
        }
    }

    /// The namespace of the flag or the variable, which the task in the file must not contradict.
    fn namespace_for(&self, path: &Path, written: &TaskInput) -> anyhow::Result<Option<&str>> {
        let namespace = self.global.given_namespace();
        if let Some((given, own)) = namespace.zip(written.namespace()).filter(|(a, b)| a != b) {
            let (file, source) = (path.display(), self.global.namespace_source());
            let message = format!("{file} names namespace `{own}`, but {source} is `{given}`");
            return Err(fatal(Exit::Usage, message, "remove one of them"));
        }
        Ok(namespace)
    }

    fn written_turn(
        &self,
        path: &Path,
        session: &SessionName,
    ) -> anyhow::Result<(DescribedTask, SessionSettings)> {
        let invalid = |message: String| fatal(Exit::Usage, message, "quorate session send --help");
        let written: TaskInput = input::json(path, "task spec")?.map_err(invalid)?;
        let namespace = self.namespace_for(path, &written)?;
        let counts_lost = written.sets_attempts_max();
        let delay = Duration::from_millis(written.delay_ms());

        let mut task = written
            .into_turn(&session.capability, &session.name)
            .and_then(|turn| turn.into_spec(namespace))
            .map_err(|error| invalid(error.to_string()))?;
        task.deadline.map(check_deadline).transpose().map_err(invalid)?;

        let settings = task.session.take().unwrap_or_default().settings;
        warn_of_capabilities(&task.capabilities);
        Ok((DescribedTask { spec: task, counts_lost, delay }, settings))
    }

    fn written_task(&self, path: &Path, written: TaskInput) -> anyhow::Result<DescribedTask> {
        let namespace = self.namespace_for(path, &written)?;
        let counts_lost = written.sets_attempts_max();
        let delay_ms = written.delay_ms();

        let spec = written.into_spec(namespace).map_err(|error| invalid(error.to_string()))?;
        if spec.session.is_some() {
            let reason = "the field `session` is not accepted here; use `quorate session send`";
            return Err(invalid(reason.to_owned()));
        }
        spec.deadline.map(check_deadline).transpose().map_err(invalid)?;

        warn_of_capabilities(&spec.capabilities);
        Ok(DescribedTask { spec, counts_lost, delay: Duration::from_millis(delay_ms) })
    }

    async fn spec_from_flags(&self, args: &TaskArgs) -> anyhow::Result<TaskSpec> {
        let mut labels = label_map(&args.labels)?;
        let fairness_key = args.fairness_key.as_ref().map(String::from);
        labels.extend(fairness_key.map(|key| (LABEL_FAIRNESS_KEY.to_owned(), key)));
        let routing_key = args.routing_key.as_ref().map(String::from);
        labels.extend(routing_key.map(|key| (LABEL_ROUTING_KEY.to_owned(), key)));
        labels.extend(args.cost.map(|cost| (LABEL_COST.to_owned(), cost.to_string())));

        let (default, retry) = (TaskSpec::default(), retry(args)?);
        let input = content(args.input.as_deref(), args.file.as_deref())?;
        Ok(TaskSpec {
            namespace: self.global.namespace().to_owned(),
            queue: args.queue.to_string(),
            capabilities: to_strings(&args.capabilities),
            content_type: args.content_type.to_string(),
            input: self.payload(input).await?,
            priority: args.priority,
            timeouts: Timeouts {
                queue_ms: args.queue_timeout.map(millis),
                start_ms: args.start_timeout.map(millis),
                heartbeat_ms: args.heartbeat_timeout.map(millis),
                run_ms: args.run_timeout.map(millis),
            },
            retry,
            labels,
            retention_ms: args
                .retention
                .map(millis)
                .map_or(default.retention_ms, chosen_retention_ms),
            deterministic: args.deterministic,
            liars_max: args.byzantine,
            ..default
        })
    }

    /// Inlines small content. Larger content is stored as a blob before the task refers to it.
    async fn payload(&self, content: Bytes) -> anyhow::Result<Payload> {
        if content.len() <= INLINE_BYTES_MAX {
            return Ok(Payload::Inline(content));
        }
        let stored = upload(&self.client, content).await.context("cannot store the input")?;
        Ok(Payload::Blob { digest: stored.sha256, size: stored.size })
    }
}

fn invalid(message: String) -> anyhow::Error {
    fatal(Exit::Usage, message, "quorate task submit --help")
}

/// The retry policy of the flags. A default never contradicts a back-off that the user gave.
fn retry(args: &TaskArgs) -> anyhow::Result<Retry> {
    let default = Retry::default();
    let (first, max) = (args.backoff.map(millis), args.backoff_max.map(millis));
    let backoff_ms = first.unwrap_or(default.backoff_ms.min(max.unwrap_or(u64::MAX)));
    let backoff_max_ms = max.unwrap_or(default.backoff_max_ms.max(backoff_ms));
    if backoff_ms > backoff_max_ms {
        let message = "--backoff is longer than --backoff-max";
        return Err(fatal(Exit::Usage, message, "raise --backoff-max, or omit it"));
    }
    let attempts_max = args.attempts.unwrap_or(default.attempts_max);
    Ok(Retry { attempts_max, backoff_ms, backoff_max_ms, ..default })
}

fn check_can_start(spec: &TaskSpec, delay: Duration, queue_ms: Option<u64>) -> anyhow::Result<()> {
    let now = now();
    let start = spec.not_before.unwrap_or(now + delay);
    let queue_end = queue_ms.map(|ms| now + Duration::from_millis(ms));
    let limits =
        [("deadline", spec.deadline), ("queue timeout, which counts from submission,", queue_end)];
    for (limit, end) in limits {
        if start > now && end.is_some_and(|end| end <= start) {
            let message = format!("the task can never run: its {limit} passes before it may start");
            return Err(fatal(Exit::Usage, message, "start it earlier, or allow it more time"));
        }
    }
    Ok(())
}
