//! The values of waiting workflows on disk.

use quorate_types::workflow::JournalEntry;
use quorate_types::{Digest, TaskState};

use super::*;
use crate::{SessionRead, pack_mentions};

fn large(nth: usize) -> String {
    format!("value {nth} ").repeat(2_000)
}

impl Run {
    /// A workflow with large steps between small ones, which sleeps for a second.
    fn waiting_workflow(&mut self, steps: usize) -> TaskId {
        let lease = self.begin();
        for nth in 0..steps {
            let entries =
                [step(&format!("s{nth}"), &large(nth)), step(&format!("small{nth}"), "1")];
            self.write(adds(lease, entries));
        }
        self.write(awaits(lease, [sleep("nap", 1_000)]));
        lease.0
    }

    fn whole_journal(&self, task: TaskId) -> Vec<JournalEntry> {
        let mut entries: Vec<JournalEntry> = Vec::new();
        loop {
            let after = entries.last().map_or(0, |entry| entry.seq);
            let page = self.loaded(SessionRead::Journal(task, after)).journal(task, after).unwrap();
            assert!(!page.entries.is_empty(), "a page makes progress");
            entries.extend(page.entries);
            if !page.more {
                return entries;
            }
        }
    }

    fn thaw_journals(&mut self) {
        let next = |run: &Self| run.ledger.completed_cold_journals().next();
        while let Some(task) = next(self) {
            let command = self.load(SessionRead::ThawJournal(task)).into_thaw().unwrap();
            assert_eq!(self.outcome(command), Outcome::Done);
            self.restart();
        }
    }
}

#[test]
fn waiting_workflow_frees_its_memory_and_goes_on_from_disk() {
    let mut run = Run::new();
    let id = run.waiting_workflow(80);
    let running = run.begin();
    run.write(adds(running, [step("s", &large(0))]));
    let journal = run.whole_journal(id);
    let before = run.ledger.shard.journals().size(id);

    run.freeze_all();
    let size = run.ledger.shard.journals().size(id);
    assert!(size.bytes < before.bytes / 10 && size.written_bytes == before.written_bytes);
    assert_eq!(run.ledger.session_memory(), large(0).len() as u64, "a running task's stay");
    assert_eq!(run.whole_journal(id), journal);

    // No page shows an entry without its value.
    let unloaded = run.ledger.journal(id, 0).unwrap();
    assert!(unloaded.entries.is_empty() && unloaded.more);
    run.sweep_after(1_000);
    let lease = run.lease(id);
    assert_eq!(run.ledger.short_journal(id), None);
    let written = run.write(adds(lease, [step("s0", "another"), step("new", "2")]));
    assert!(written.entries.is_empty() && written.more);

    run.apply(complete(id, lease.1, "done"));
    let journal = run.whole_journal(id);
    assert_eq!(journal[0].value, Some(text(&large(0))));
    assert!(run.ledger.shard.journals().pins_in_memory(id));

    run.thaw_journals();
    assert_eq!((run.whole_journal(id), run.ledger.session_packs().count()), (journal, 0));
    run.archive();
    assert!(run.views().is_archived(id));
}

#[test]
fn pack_replaces_no_newer_value_and_ends_with_its_task() {
    let mut run = Run::new();
    let id = run.waiting_workflow(2);
    run.apply(ShardCommand::UseDisk);
    let adoptions = run.store_session_packs();

    run.apply(ShardCommand::Cancel(id));
    run.apply(ShardCommand::RetryFrom(id, "s1".into()));
    let lease = run.lease(id);
    let attachment = Digest::of(b"attachment");
    let newer = format!("{} {attachment}", large(7));
    run.write(adds(lease, [step("s1", &newer)]));
    run.write(awaits(lease, [sleep("nap", 1_000)]));
    let journal = run.whole_journal(id);

    adoptions.into_iter().for_each(|command| _ = run.apply(command));
    assert_eq!(run.ledger.shard.journals().size(id).cold, 1);
    run.freeze_all();
    assert_eq!(run.whole_journal(id), journal);
    let mentions = |pack| pack_mentions(&run.packs[&pack]).unwrap().contains(&attachment);
    assert!(run.ledger.session_packs().any(mentions));

    run.refusal(ShardCommand::ThawJournal(id, vec![("s0".into(), "forged".into())]));
    run.apply(ShardCommand::Cancel(id));
    assert_eq!(run.state(id), TaskState::Cancelled);
    assert_eq!(run.ledger.completed_cold_journals().count(), 0, "only the archive needs them");
    run.sweep_after(400 * 24 * 3600 * 1000);
    assert_eq!(run.ledger.session_packs().count(), 0);
    assert_eq!(run.ledger.completed_cold_journals().count(), 0);
}
