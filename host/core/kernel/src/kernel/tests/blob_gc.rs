//! The check that precedes the deletion of blobs.

use super::*;

fn blob(name: &str) -> Digest {
    Digest::of(name.as_bytes())
}

fn content(name: &str) -> Payload {
    Payload::Blob { digest: blob(name), size: 100_000 }
}

impl Harness {
    /// Reports these blobs as unused, and returns those that the kernel drops.
    fn drop_of(&mut self, names: &[&str]) -> Vec<Digest> {
        self.dropped.clear();
        self.feed(Input::UnusedBlobs(names.iter().map(|name| blob(name)).collect()));
        self.dropped.clone()
    }
}

#[test]
fn referenced_blobs_are_never_dropped() {
    let mut env = Harness::with_agents(&["echo"]);
    env.submit_spec(TaskSpec { input: content("queued"), ..task("nobody") });
    env.submit_spec(TaskSpec { input: content("running"), ..task("echo") });
    let done = env.submit_spec(TaskSpec { input: content("finished"), ..task("echo") });
    let at = env.work.iter().position(|(_work, order)| order.task == Some(done));
    let (work, _order) = env.work.remove(at.expect("work was started"));
    env.feed(Input::WorkEnded(work, Ok(content("result"))));
    let apply = apply_policy("balancer", "policy", Plan::default(), false);
    let Reply::Applied(_policy) = env.reply(apply) else { panic!("expected success") };

    let needed = ["queued", "running", "finished", "result", "policy"];
    assert_eq!(env.drop_of(&needed), []);
    assert_eq!(env.drop_of(&["policy", "unused", "queued"]), [blob("unused")]);
}

#[test]
fn blobs_are_dropped_after_task_record_expires() {
    let mut env = Harness::with_agents(&["echo"]);
    let spec = TaskSpec { input: content("input"), retention_ms: 1_000, ..task("echo") };
    let task = env.submit_spec(spec);
    env.finish_last(Ok(content("result")));
    assert_eq!(env.drop_of(&["input", "result"]), [], "kept as long as the record");
    env.advance(Duration::from_secs(2));
    assert!(env.ledger().was_purged(task));
    assert_eq!(env.drop_of(&["input", "result"]), [blob("input"), blob("result")]);
}

#[test]
fn blobs_stay_without_leader() {
    let mut env = Harness::with_agents(&[]);
    env.lead(false);
    assert_eq!(env.drop_of(&["unused"]), []);
    env.advance(Duration::from_secs(15));
    env.lead(true);
    env.advance(Duration::from_secs(1));
    assert_eq!(env.dropped, [], "the check timed out; the next collection retries");
    assert_eq!(env.drop_of(&["unused"]), [blob("unused")]);
}
