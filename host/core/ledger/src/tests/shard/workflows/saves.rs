//! Saves: changes to a session's state that outlast the failure of their turn.

use quorate_types::session::{Effects, STATE_BYTES_MAX};
use quorate_types::{Digest, Payload, RequestError};

use super::*;

pub(super) fn save(position: &str, value: Option<Payload>) -> NewEntry {
    NewEntry::new(
        format!("$save/{position}"),
        EntryContent::Save([("key".into(), value)].into(), [].into()),
    )
}

#[test]
fn failed_turn_leaves_its_latest_save_and_its_retry_reads_the_state_from_before() {
    let mut run = Run::new();
    let lease = run.begin_turn("a");
    run.set(lease, Some(text("before"))).unwrap();

    let (id, token) = run.begin_turn("a");
    run.write_newest(adds((id, token), [save("9/2", Some(text("paid")))]));
    for earlier in ["9/1", "0/3"] {
        run.write_newest(adds((id, token), [save(earlier, Some(text("unknown")))]));
    }
    assert_eq!(run.value("a"), Some(text("before")));
    let entries = run.ledger.journal(id, 0).unwrap().entries;
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| &entry.name)), ["$save/9/2"]);

    run.apply(fail(id, token, false));
    assert_eq!(run.value("a"), Some(text("paid")));

    run.retry(id);
    assert_eq!(run.value("a"), Some(text("before")));
    run.apply(ShardCommand::Cancel(id));
    assert_eq!(run.value("a"), Some(text("paid")));
}

#[test]
fn completion_commits_the_saves_under_its_own_changes() {
    let mut run = Run::new();
    let (id, token) = run.begin_turn("a");
    run.write_newest(adds((id, token), [save("0/1", Some(text("saved")))]));
    run.apply(complete(id, token, ""));
    assert_eq!(run.value("a"), Some(text("saved")));

    let lease = run.begin_turn("a");
    run.write_newest(adds(lease, [save("0/1", Some(text("draft")))]));
    run.commit(lease, Effects { state: [("key".into(), None)].into(), ..Effects::default() })
        .unwrap();
    assert_eq!(run.value("a"), None);
    assert_eq!(run.ledger.shard.journals().size(lease.0).entries, 1, "only the marker is left");
}

#[test]
fn save_is_refused_over_the_limit_outside_a_session_and_at_an_older_level() {
    let mut run = Run::new();
    let turn = run.begin_turn("a");
    let plain = run.begin();
    let newest = |lease, entry| ShardCommand::WriteWithAncestors(adds(lease, [entry]));

    let large = Payload::Blob { digest: Digest::of(b"large"), size: STATE_BYTES_MAX };
    let refusal = run.refusal(newest(turn, save("0/1", Some(large))));
    assert!(matches!(refusal, RequestError::TooLarge { .. }), "{refusal}");

    assert!(run.refusal(newest(plain, save("0/1", None))).to_string().contains("only a turn"));
    assert!(run.refusal(newest(turn, save("first", None))).to_string().contains("$save/PLACE/N"));
    assert!(run.refusal(newest(turn, step("$saved/key", ""))).to_string().contains("reserved"));

    let older = ShardCommand::WriteWithNotes(adds(turn, [step("$doubt/pay", "true")]));
    assert!(run.refusal(older).to_string().contains("reserved"));
}
