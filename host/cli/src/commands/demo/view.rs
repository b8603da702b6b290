//! The live progress display: a few lines on standard error, redrawn in place.

use std::io::{IsTerminal as _, Write as _, stderr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::chaos;
use super::context::Demo;
use crate::output::escape;

const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
const BAR: usize = 40;

/// Redraws until dropped. Draws nothing if headless or if standard error is not a terminal.
pub(crate) async fn show(demo: Arc<Demo>, total: usize, headless: bool) {
    if headless || !stderr().is_terminal() {
        return std::future::pending().await;
    }
    let started = Instant::now();
    let mut last = (started, 0);
    let mut lines = 0;
    loop {
        let leader = tokio::time::timeout(REDRAW_INTERVAL, chaos::leader(&demo)).await;
        let leader = match leader {
            Ok(Ok(Some(node))) => node.to_string(),
            Ok(Ok(None) | Err(_)) | Err(_) => "none".to_owned(),
        };
        let done = demo.record().completed_seen();
        let now = Instant::now();
        let rate = per_second(done - last.1.min(done), now - last.0);
        last = (now, done);
        draw(&text(&demo, total, &leader, rate, now - started), &mut lines);
        tokio::time::sleep(REDRAW_INTERVAL).await;
    }
}

fn text(demo: &Demo, total: usize, leader: &str, rate: u128, elapsed: Duration) -> [String; 4] {
    let (submitted, done, requeued, policy) = {
        let record = demo.record();
        let policy = record.policies.last_key_value().map(|(_epoch, name)| name.clone());
        (record.submitted(), record.completed_seen(), record.requeued, policy.unwrap_or_default())
    };
    let filled = BAR * done.min(total) / total.max(1);
    let calls = demo.counters.calls.load(Ordering::Relaxed);
    [
        format!("[{}{}] {done}/{total} indexed", "#".repeat(filled), " ".repeat(BAR - filled)),
        format!("leader {leader}   policy {policy}   {rate}/s   {} s", elapsed.as_secs()),
        format!("submitted {submitted}   requeued {requeued}   calls {calls}"),
        demo.status(),
    ]
}

fn per_second(count: usize, elapsed: Duration) -> u128 {
    let count = u128::try_from(count).unwrap_or(0);
    count * 1000 / elapsed.as_millis().max(1)
}

fn draw(text: &[String], lines: &mut usize) {
    let mut frame = String::new();
    if *lines > 0 {
        frame += &format!("\x1b[{lines}A");
    }
    for line in text {
        frame += &format!("\r\x1b[2K{}\n", escape(line));
    }
    *lines = text.len();
    // A closed terminal must not abort the demo.
    stderr().write_all(frame.as_bytes()).ok();
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_client::{Client, ClientOptions};
    use quorate_types::{EventKind, PolicyEpoch, TaskId, TaskState};

    use super::*;

    #[test]
    fn frame_shows_progress_leader_policy_and_status() {
        let urls = ["http://127.0.0.1:1".to_owned()];
        let demo = Demo::new(Client::new(ClientOptions::new(urls, None)).expect("a client"), 0);
        for task in 0..2 {
            demo.record().observe(&EventKind::Task {
                task: TaskId(task),
                namespace: "default".to_owned(),
                state: TaskState::Completed,
                agent: None,
                token: None,
                attempt: 1,
                policy_epoch: None,
                reason: None,
                result: None,
                labels: BTreeMap::new(),
            });
        }
        demo.record().policies.insert(PolicyEpoch(1), "round-robin".to_owned());
        demo.set_status("killed n1");
        let frame = text(&demo, 4, "n2", 7, Duration::from_secs(3));
        let bar = format!("[{}{}] 2/4 indexed", "#".repeat(BAR / 2), " ".repeat(BAR / 2));
        let counts = "submitted 0   requeued 0   calls 0";
        let state = "leader n2   policy round-robin   7/s   3 s";
        assert_eq!(frame, [bar.as_str(), state, counts, "killed n1"]);
    }
}
