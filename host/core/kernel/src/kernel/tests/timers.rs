//! The timers of workflows.

use quorate_types::workflow::{EntryContent, JournalWrite, NewEntry};

use super::*;

#[test]
fn idle_leader_fires_a_sleep_when_it_is_due() {
    let mut env = Harness::with_agents(&[]);
    let worker = env.register("echo");
    env.submit("echo");
    let poll = env.take(worker, 0);
    let LeaseView { task, token, .. } = env.leases(poll).remove(0).lease;

    for sleep_ms in [3, 17, 130] {
        let sleep = NewEntry::new(sleep_ms.to_string(), EntryContent::Sleep { sleep_ms });
        env.ask(op::write_journal(JournalWrite {
            task,
            token,
            after: 0,
            entries: vec![sleep],
            handled: Vec::new(),
            events: Vec::new(),
            suspend: None,
        }));
        env.advance(SECOND);

        let entries = env.ask(op::journal(task, 0, Consistency::Linearizable)).entries;
        let fired = entries.last().expect("the sleep");
        assert_eq!(fired.settled, Some(fired.created + Duration::from_millis(sleep_ms)));
    }
}
