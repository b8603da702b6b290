"""Edits that put a wrong behaviour into a copy of the core, to prove that the checker finds it."""

import sys
from dataclasses import dataclass
from pathlib import Path

# The kind of violation that each behaviour must cause.
VIOLATIONS = {
    # Results are delivered in the order of the calls.
    "call-order": "changed its mind",
    # New steps begin while recorded results can still be delivered.
    "early-steps": "began a step in its past",
    # A replay delivers a failure where it was recorded, not where it happened.
    "failure-position": "changed its mind",
    # A replayed failure has no cause.
    "lost-cause": "changed its mind",
    # A child that was spawned between a cancel and the interruption is sent.
    "late-spawn": "spawned after a cancel",
    # A cancel interrupts one branch only.
    "one-branch-cancel": "went on after a cancel",
    # A result that arrives after the cancel averts the interruption.
    "late-result": "saw a result after a cancel",
    # An attempt ends without recording its running steps.
    "unrecorded-step": "lost a result",
    # A parent completes without waiting for the children that it never awaited.
    "abandoned-child": "abandoned a child",
}

# For the behaviours that only turns show: the scenario that shows each soonest, and its violation.
TURN_VIOLATIONS = {
    # A Stop aborts every step.
    "aborted-payment": ("stop", "cut a step short"),
    # A Stop aborts no step.
    "ignored-stop": ("stop", "did not end"),
    # A replay gets no events with its interruption.
    "forgotten-events": ("stop", "got other events at a cancel"),
    # An abort drops the last event of its step.
    "dropped-token": ("stop", "lost an aborted step's event"),
    # A step's first event is not stored with its result.
    "unstored-token": ("stop", "stored other tokens than it emitted"),
    # A step that an earlier attempt may have begun is not in doubt.
    "trusted-crash": ("stop", "missed a step in doubt"),
    # A replay has no steps in doubt.
    "forgotten-doubt": ("stop", "doubted the wrong steps"),
    # Nothing is saved during a cancel.
    "cancelled-save": ("stop", "lost a save"),
    # A replay's saves count as new ones.
    "replayed-save": ("stop", "went back to an earlier save"),
    # A save ends when its request does, so a replay's branches go on in another order.
    "unordered-save": ("stop", "changed its mind"),
    # A failure that no retry can repair ends the run instead of pausing it.
    "dead-letter": ("entries", "died instead of pausing"),
    # A wait counts as skipped although the handler has asked for it.
    "needless-pause": ("stop", "paused without a reason"),
    # The cluster does not learn the worker's version, so a rollback resumes no run.
    "unknown-version": ("bug", "did not end"),
    # A draining worker hands a run over without its step's result.
    "hasty-drain": ("drain", "lost a result"),
    # Changed code may skip a signal.
    "skipped-signal": ("entries", "acted after a divergence"),
    # Changed code may skip a sleep.
    "skipped-sleep": ("entries", "acted after a divergence"),
    # Events are matched by count after a change of version too.
    "counted-events": ("events", "lost an event"),
    # After a change of version, an event with other content is a new one.
    "hashed-events": ("bug", "repeated an event"),
}


@dataclass(frozen=True)
class Mutation:
    name: str
    # Each key must occur exactly once in the core's source, in whichever file.
    replacements: dict[str, str]

    def __str__(self) -> str:
        return self.name

    @property
    def violation(self) -> str:
        return VIOLATIONS.get(self.name) or TURN_VIOLATIONS[self.name][1]

    @property
    def programs(self) -> str:
        return "tasks" if self.name in VIOLATIONS else TURN_VIOLATIONS[self.name][0]

    def changes(self, source: Path) -> dict[Path, str]:
        """Returns the new text of each changed file. Exits if the source no longer matches."""
        texts = {path: path.read_text() for path in source.rglob("*.rs")}
        changed = {}
        for old, new in self.replacements.items():
            places = [path for path, text in texts.items() for _ in range(text.count(old))]
            if len(places) != 1:
                sys.exit(
                    f"the mutation `{self}` is stale: {old!r} occurs {len(places)} times in"
                    f" {source}; update {__file__}"
                )
            [path] = places
            changed[path] = texts[path] = texts[path].replace(old, new)
        return changed

    def apply(self, source: Path) -> None:
        for path, text in self.changes(source).items():
            path.write_text(text)


INTERRUPT = "self.cancellation.interrupt(&place, in_doubt, &mut self.journal);"
OWN_ENTRY = "if entry.is_from_handler() {"

REPLACEMENTS = {
    "call-order": {"positions.max()": "positions.max().filter(|_position| false)"},
    "early-steps": {
        "self.release_overdue_failures();": (
            "if !self.cancellation.is_pending() && self.first_new().is_some() { self.begin(); }"
        )
    },
    "failure-position": {
        "Position { seq, failure: Some(entry.seq) }": (
            "Position { seq: entry.seq.max(seq), failure: None }"
        )
    },
    "lost-cause": {"error = error.with_cause(cause.clone());": ""},
    "late-spawn": {
        INTERRUPT: (
            f"{INTERRUPT} for id in self.new.clone()"
            " { if self.operations[id].is_child() { self.stage(id); } }"
        )
    },
    "one-branch-cancel": {
        "self.waits.offer(id, Offer::Interruption);": (
            "if self.waits.has_offers() { self.waits.register(id, &self.operations); }"
            " else { self.waits.offer(id, Offer::Interruption); }"
        )
    },
    "late-result": {"met().any(|operation| self.cancellation.is_late(operation))": "false"},
    "unrecorded-step": {" && !self.scheduler.has_lasting_steps()": ""},
    "abandoned-child": {"child.is_unawaited_child && !is_old()": "false"},
    "aborted-payment": {"self.operations[id].options.is_interruptible": "true"},
    "ignored-stop": {"self.operations[id].options.is_interruptible": "false"},
    "forgotten-events": {"self.aborted.insert(step.to_owned(), events.clone());": ""},
    "dropped-token": {
        "self.buffer.data_of_try(of_try.id).join(": (
            "self.buffer.data_of_try(of_try.id).split_last().map_or(&[][..], |it| it.1).join("
        )
    },
    "unstored-token": {
        "for seq in self.tries.remove(&id).unwrap_or_default().seqs {": (
            "for seq in self.tries.remove(&id).unwrap_or_default().seqs.into_iter().skip(1) {"
        )
    },
    "trusted-crash": {"operation.is_step() && self.is_replay && !self.has_fresh_outcome": "false"},
    "forgotten-doubt": {"self.in_doubt.insert(step.to_owned());": ""},
    "cancelled-save": {
        "if number < self.marker {": (
            'if number < self.marker || journal.entries().contains_key("$cancel") {'
        )
    },
    "replayed-save": {"self.saves.request(self.place,": "self.saves.request(self.journal.seq(),"},
    "unordered-save": {
        " || !self.saves.are_committed(&self.journal)": "",
        "let is_failure = met()": (
            "if wait.operations.is_empty() && !self.saves.are_committed(&self.journal) {"
            " let Some(next) = self.waits.second_ready() else { return true };"
            " self.waits.delay(id, next); continue; } let is_failure = met()"
        ),
        "pub(super) fn skip_first_ready(": (
            "pub(super) fn second_ready(&self) -> Option<Position> {"
            " self.ready.iter().map(|it| it.0).find(|it| *it != self.ready.first().unwrap().0) }"
            " pub(super) fn delay(&mut self, id: WaitId, to: Position) {"
            " let to = Position { failure: Some(u64::MAX), ..to };"
            " self.ready.pop_first(); self.ready.insert((to, id));"
            " self.all.get_mut(&id).unwrap().position = to; }"
            " pub(super) fn skip_first_ready("
        ),
    },
    "dead-letter": {"failure.pauses() && run.pauses_on_failure()": "false"},
    "needless-pause": {
        "if let Some(asked) = self.unasked.remove(name) {": (
            "if self.unasked.get(name).is_some_and(|it| it.trace != Trace::Wait)"
            " && let Some(asked) = self.unasked.remove(name) {"
        )
    },
    "unknown-version": {"profile.version.clone_from(version);": ""},
    "hasty-drain": {
        "Ok(result) => return self.record_step(id, result, events),": (
            "Ok(_) if self.wants_handover() => Failure::retry_later(Duration::ZERO),"
            " Ok(result) => return self.record_step(id, result, events),"
        )
    },
    "skipped-signal": {
        OWN_ENTRY: "if entry.is_from_handler() && entry.kind != EntryKind::Signal {"
    },
    "skipped-sleep": {OWN_ENTRY: "if entry.is_from_handler() && entry.kind != EntryKind::Sleep {"},
    "counted-events": {"if !has_other_version || covered(notes) != Some(count) {": "if true {"},
    "hashed-events": {".filter(|it| it.lacks_stand_in())": ".filter(|_it| false)"},
}

MUTATIONS = [Mutation(name, replacements) for name, replacements in REPLACEMENTS.items()]
