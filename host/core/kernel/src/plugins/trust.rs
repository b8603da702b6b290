//! Whose components the cluster takes, and that each denial is on record before it is
//! answered.

use quorate_ledger::{AuditNote, Command, FEATURE_LEVEL_LIBRARY, SystemCommand};
use quorate_types::plugin::{LibraryChange, Trust};
use quorate_types::text::clipped;
use quorate_types::{GroupId, Refusal, Reply};

use crate::frame::{Setback, reply};
use crate::io::Now;
use crate::kernel::Kernel;
use crate::swap::Wish;

/// As much of a name as the audit has of what was denied, bytes.
const NAME_SHOWN_MAX: usize = 128;

impl Kernel {
    pub(crate) fn trust(&self) -> Option<Trust> {
        self.has_library().then(|| self.view.system().trust())
    }

    fn has_library(&self) -> bool {
        self.view.system().feature_level() >= FEATURE_LEVEL_LIBRARY
    }

    pub(crate) fn change_library(&mut self, now: Now, ask: u64, change: LibraryChange) {
        let command = Command::from(SystemCommand::ChangeLibrary(change));
        if self.view.system().feature_level() >= command.level() {
            return self.propose_for(now, (ask, GroupId::SYSTEM), command);
        }
        let why = "this is known only where every member knows of it; update all nodes, then: quorate \
                   cluster feature-level raise";
        self.finish(now, ask, Err(Setback::Refused(Refusal::Conflict(why.to_owned()))));
    }

    /// Puts on record that a component was denied, and answers when it stands there.
    pub(crate) fn deny(&mut self, now: Now, ask: u64, wish: &Wish, why: String) {
        if !self.has_library() {
            // There is no audit yet.
            return self.finish(now, ask, Err(Setback::Refused(Refusal::Denied(why))));
        }
        let Wish { slot, name, digest, .. } = wish;
        // What is too long for the log would not be on record.
        let [slot, name] = [slot, name].map(|text| clipped(text.clone(), NAME_SHOWN_MAX));
        let note = AuditNote {
            act: "apply policy".to_owned(),
            subject: format!("{name} ({}) to slot {slot}", digest.short()),
            denied: Some(why.clone()),
        };
        self.swaps.denied.insert(ask, Refusal::Denied(why));
        self.propose_for(now, (ask, GroupId::SYSTEM), SystemCommand::Note(note));
    }

    /// Puts on record that a node does not run an agent which its file names.
    pub(crate) fn note_denied(&mut self, now: Now, ask: u64, subject: &str, why: String) {
        let subject = clipped(subject.to_owned(), 2 * NAME_SHOWN_MAX);
        let audit = self.view.system().audit(usize::MAX);
        let newest = audit.iter().find(|entry| entry.subject == subject);
        // Said again, or by its next life.
        let stands = newest.is_some_and(|entry| entry.denied.as_ref() == Some(&why));
        if stands || !self.has_library() {
            return self.finish(now, ask, reply(Reply::Done));
        }
        let note = AuditNote { act: "host agent".to_owned(), subject, denied: Some(why) };
        self.propose_for(now, (ask, GroupId::SYSTEM), SystemCommand::Note(note));
    }

    /// What to answer an ask with, now that it is on record.
    pub(crate) fn denied(&mut self, ask: u64) -> Option<Refusal> {
        self.swaps.denied.remove(&ask)
    }
}
