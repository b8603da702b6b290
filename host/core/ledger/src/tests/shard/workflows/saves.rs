//! Saves: changes to a session's state that outlast the failure of their turn.

use quorate_types::session::{Effects, STATE_BYTES_MAX};
use quorate_types::workflow::SaveExtension;
use quorate_types::{Digest, Payload, RequestError};

use super::*;
use crate::Command;

pub(super) fn save(position: &str, value: Option<Payload>) -> NewEntry {
    NewEntry::new(
        format!("$save/{position}"),
        EntryContent::Save([("key".into(), value)].into(), [].into()),
    )
}

/// A save that adds `items` to those that the turn has saved up to the position `after`.
pub(super) fn extension(position: &str, after: &str, key: &str, items: &str) -> NewEntry {
    let content = EntryContent::Save([].into(), [(key.to_owned(), text(items))].into());
    let extends = SaveExtension { save: format!("$save/{after}"), keys: vec![key.to_owned()] };
    NewEntry {
        extends: Some(Box::new(extends)),
        ..NewEntry::new(format!("$save/{position}"), content)
    }
}

#[test]
fn extension_needs_the_latest_save_and_a_saved_list() {
    let mut run = Run::new();
    let lease = run.begin_turn("a");
    let refusal = |run: &mut Run, entry| run.refused(adds(lease, [entry]));
    assert!(refusal(&mut run, extension("0/2", "0/1", "key", "[2]")).contains("not the latest"));

    run.write(adds(lease, [save("0/1", Some(text("1")))]));
    assert!(refusal(&mut run, extension("0/2", "0/1", "key", "[2]")).contains("no saved list"));

    run.write(adds(lease, [save("0/2", Some(text("[1]")))]));
    assert!(refusal(&mut run, extension("0/3", "0/1", "key", "[2]")).contains("not the latest"));
    assert!(refusal(&mut run, extension("0/3", "0/2", "other", "[2]")).contains("no saved list"));

    let both = [extension("0/3", "0/2", "key", "[2]"), extension("1/1", "0/3", "key", "[3]")];
    assert_eq!(Command::from(ShardCommand::WriteJournal(adds(lease, both.clone()))).level(), 28);
    run.write(adds(lease, both.clone()));
    run.write(adds(lease, both));
    run.apply(complete(lease.0, lease.1, ""));
    assert_eq!(run.value("a"), Some(text("[1,2,3]")));
}

#[test]
fn failed_turn_leaves_its_latest_save_and_its_retry_reads_the_state_from_before() {
    let mut run = Run::new();
    let lease = run.begin_turn("a");
    run.set(lease, Some(text("before"))).unwrap();

    let (id, token) = run.begin_turn("a");
    run.write(adds((id, token), [save("9/2", Some(text("paid")))]));
    for earlier in ["9/1", "0/3"] {
        run.write(adds((id, token), [save(earlier, Some(text("unknown")))]));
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
    run.write(adds((id, token), [save("0/1", Some(text("saved")))]));
    run.apply(complete(id, token, ""));
    assert_eq!(run.value("a"), Some(text("saved")));

    let lease = run.begin_turn("a");
    run.write(adds(lease, [save("0/1", Some(text("draft")))]));
    run.commit(lease, Effects { state: [("key".into(), None)].into(), ..Effects::default() })
        .unwrap();
    assert_eq!(run.value("a"), None);
    assert_eq!(run.ledger.shard.journals().size(lease.0).entries, 1, "only the marker is left");
}

#[test]
fn save_is_refused_over_the_limit_and_outside_a_session() {
    let mut run = Run::new();
    let turn = run.begin_turn("a");
    let plain = run.begin();
    let write = |lease, entry| ShardCommand::WriteJournal(adds(lease, [entry]));

    let large = Payload::Blob { digest: Digest::of(b"large"), size: STATE_BYTES_MAX };
    let refusal = run.refusal(write(turn, save("0/1", Some(large))));
    assert!(matches!(refusal, RequestError::TooLarge { .. }), "{refusal}");

    assert!(run.refusal(write(plain, save("0/1", None))).to_string().contains("only a turn"));
    assert!(run.refusal(write(turn, save("first", None))).to_string().contains("$save/PLACE/N"));
    assert!(run.refusal(write(turn, step("$saved/key", ""))).to_string().contains("reserved"));
}
