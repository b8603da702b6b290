use std::time::Duration;

use quorate_ledger::{Backlog, Command, ShardCommand};
use quorate_types::{Faults, Index, ShardLayout, Submission, TaskSpec};

use super::queue_labels::NAMED_MAX;
use super::*;

const NOW: Time = Time(1_000_000);

/// Lets a node that started at `started` apply a submission at `NOW`, and renders its metrics.
fn page_after_submission(started: Time) -> String {
    let (telemetry, mut ledger) = (Telemetry::default(), Ledger::new(&Faults::none()));
    let spec = TaskSpec { capabilities: vec!["a".to_owned()], ..TaskSpec::default() };
    let command = Command::from(ShardCommand::submit(vec![Submission::new(spec, (1, 1, 1))]));
    let applied = ledger.apply(Index(1), &command.encode(NOW)).expect("a valid entry");
    telemetry.on_applied(GroupId::SYSTEM, &applied.events, &ledger, started);
    let (mut views, mut page) = (Views::new(ShardLayout::ONE), Page::default());
    views.set(GroupId::SYSTEM, Arc::new(ledger));
    telemetry.write(&mut page, &views, NOW);
    page.into_text()
}

#[test]
fn follower_reports_tasks_and_does_not_count_replayed_entries() {
    for (started, submitted) in [(Time::ZERO, 1), (NOW + Duration::from_secs(1), 0)] {
        let page = page_after_submission(started);
        for line in [
            "\nquorate_tasks{state=\"queued\"} 1\n".to_owned(),
            format!("\nquorate_tasks_submitted_total {submitted}\n"),
        ] {
            assert!(page.contains(&line), "{started}: {line} in {page}");
        }
    }
}

#[test]
fn queues_beyond_the_limit_share_a_series_until_a_named_one_has_been_idle() {
    let mut labels = QueueLabels::default();
    let mut depths = |queues: &[(&str, u64)], minutes: u64| {
        let mut page = Page::default();
        let backlogs = queues
            .iter()
            .map(|(queue, depth)| ("ns", *queue, Backlog { depth: *depth, ..Backlog::default() }));
        labels.write(&mut page, backlogs, NOW + Duration::from_secs(60 * minutes));
        let text = page.into_text();
        let lines = text.lines().filter_map(|line| line.strip_prefix("quorate_task_queue_depth"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let named = |queue, depth| format!("{{namespace=\"ns\",queue=\"{queue}\"}} {depth}");
    let other = |depth| format!("{{namespace=\"(other)\",queue=\"(other)\"}} {depth}");

    let names: Vec<String> = (0..100).map(|nth| format!("q{nth}")).collect();
    let mut queues: Vec<_> = names.iter().map(|name| (name.as_str(), 1)).collect();
    // Two shards each hold a part of the deepest queue.
    queues.extend([("zzz", 3), ("zzz", 4)]);
    let full = depths(&queues, 0);
    assert_eq!(full[NAMED_MAX - 1..], [named("zzz", 7), other(81)]);

    let drained = depths(&[("new", 5)], 59);
    assert_eq!(drained[NAMED_MAX - 1..], [named("zzz", 0), other(5)]);
    assert_eq!(depths(&[("new", 5)], 60), [named("new", 5), other(0)]);
}

#[test]
fn queue_with_only_running_tasks_reports_the_demand_of_all_shards() {
    let mut page = Page::default();
    let parts = [2, 3].map(|demand| ("ns", "q", Backlog { demand, ..Backlog::default() }));
    QueueLabels::default().write(&mut page, parts.into_iter(), NOW);

    let text = page.into_text();
    assert!(text.contains("quorate_task_queue_demand{namespace=\"ns\",queue=\"q\"} 5\n"), "{text}");
}
