//! Remembers what an attempt has saved, so that its further requests send only what is new.

use quorate_types::workflow::SaveExtension;

use super::turn_state::{Change, Changes};

#[derive(Default)]
pub(super) struct Saved {
    /// The changes of the saves that are committed, or in the current write.
    written: Changes,
    /// The name of the latest of those.
    latest: Option<String>,
    is_committed: bool,
}

impl Saved {
    /// Returns what the next save has to send.
    pub(super) fn add(&mut self, name: &str, changes: Changes) -> (Changes, Option<SaveExtension>) {
        let mut sent = Changes::new();
        let mut keys = Vec::new();
        for (key, change) in changes {
            let before = self.written.insert(key.clone(), change.clone());
            if let Some(items) = before.as_ref().and_then(|saved| added_items(saved, &change)) {
                keys.push(key.clone());
                sent.insert(key, Change::Append(items));
            } else if before.as_ref() != Some(&change) {
                sent.insert(key, change);
            }
        }

        self.is_committed = false;
        let extended = self.latest.replace(name.to_owned()).filter(|_save| !keys.is_empty());
        (sent, extended.map(|save| SaveExtension { save, keys }))
    }

    pub(super) const fn on_committed(&mut self) {
        self.is_committed = true;
    }

    /// Leaves out the changes that the cluster is known to have.
    pub(super) fn unsaved(&self, mut changes: Changes) -> Changes {
        if self.is_committed {
            changes.retain(|key, change| self.written.get(key) != Some(change));
        }
        changes
    }
}

/// The new items, if a list has only grown since it was saved.
fn added_items(saved: &Change, change: &Change) -> Option<Vec<u8>> {
    let ((Change::Append(old), Change::Append(new)) | (Change::Set(old), Change::Set(new))) =
        (saved, change)
    else {
        return None;
    };

    let added = new.strip_prefix(old.strip_suffix(b"]")?)?.strip_prefix(b",")?;
    Some([b"[", added].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(change: fn(Vec<u8>) -> Change, json: &str) -> Changes {
        [("log".to_owned(), change(json.into()))].into()
    }

    #[test]
    fn only_a_list_that_has_grown_is_extended() {
        let mut saved = Saved::default();
        assert_eq!(saved.add("a", log(Change::Append, "[1]")), (log(Change::Append, "[1]"), None));

        let extension = SaveExtension { save: "a".to_owned(), keys: vec!["log".to_owned()] };
        let grown = saved.add("b", log(Change::Append, "[1,2,3]"));
        assert_eq!(grown, (log(Change::Append, "[2,3]"), Some(extension)));

        for other in [log(Change::Append, "[1,2,34]"), log(Change::Set, "[1,2,34,5]")] {
            assert_eq!(saved.add("c", other.clone()), (other, None));
        }
    }

    #[test]
    fn completion_leaves_out_only_committed_saves() {
        let mut saved = Saved::default();
        let changes = log(Change::Set, "1");
        saved.add("a", changes.clone());
        assert_eq!(saved.unsaved(changes.clone()), changes);

        saved.on_committed();
        assert_eq!(saved.unsaved(changes), Changes::new());
        assert_eq!(saved.unsaved(log(Change::Set, "2")), log(Change::Set, "2"));
    }
}
