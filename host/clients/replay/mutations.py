"""Edits that put a wrong behaviour into a copy of a client, to prove that the checker finds it."""

import sys
from dataclasses import dataclass
from pathlib import Path

SUFFIXES = {"python": "py", "typescript": "ts", "rust": "rs"}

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
    language: str
    name: str
    # Each key must occur exactly once in the client's source, in whichever file.
    replacements: dict[str, str]

    def __str__(self) -> str:
        return f"{self.language} {self.name}"

    @property
    def violation(self) -> str:
        return VIOLATIONS.get(self.name) or TURN_VIOLATIONS[self.name][1]

    @property
    def programs(self) -> str:
        return "tasks" if self.name in VIOLATIONS else TURN_VIOLATIONS[self.name][0]

    def changes(self, source: Path) -> dict[Path, str]:
        """Returns the new text of each changed file. Exits if the source no longer matches."""
        texts = {path: path.read_text() for path in source.rglob(f"*.{SUFFIXES[self.language]}")}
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


PYTHON = {
    "call-order": {"(position, self._waits[wait], wait)": "(AT_ONCE, self._waits[wait], wait)"},
    "early-steps": {
        "if self._deliver() or not self._waits:": (
            "if (not self.cancellation.is_pending and self._begin())"
            " or self._deliver() or not self._waits:"
        )
    },
    "failure-position": {'self.position = after, 1, entry["seq"]': "pass"},
    "lost-cause": {"causes.restore(facts)": "None"},
    "late-spawn": {
        "self.cancellation.interrupt(waits, self._operations.values())": (
            "self.cancellation.interrupt(waits, self._operations.values());"
            " [self.stage(one) for one in self._new if one.kind == 'child']"
        ),
    },
    "one-branch-cancel": {
        "self.cancellation.interrupt(waits, self._operations.values())": (
            "self.cancellation.interrupt(waits, self._operations.values());"
            " self._end_wait(waits[0], self.cancellation.error());"
            " self._arrived += waits[1:]; return self.poke()"
        ),
        "self._missed.add(task)": "pass",
    },
    "late-result": {"any(map(self.cancellation.is_late, met))": "False"},
    "unrecorded-step": {"await self._until(lambda: not scheduler.steps.are_running)": "pass"},
    "abandoned-child": {"children := scheduler.unawaited_children()": "children := []"},
    "aborted-payment": {"operation.plan.is_interruptible": "True"},
    "ignored-stop": {"self.steps.abort_interruptible()": "pass"},
    "forgotten-events": {
        "self._aborted.update(events)": 'self._aborted.update((one, b"[]") for one, _ in events)'
    },
    "dropped-token": {"events = this_try.events": "events = this_try.events[:-1]"},
    "unstored-token": {"events=this_try.events": "events=this_try.events[1:]"},
    "trusted-crash": {"operation.has_begun or operation.may_have_run": "operation.has_begun"},
    "forgotten-doubt": {"if name.startswith(_DOUBT)}": "if False}"},
    "cancelled-save": {
        "if save.position < self._marker:": (
            'if save.position < self._marker or "$cancel" in self._journal.entries:'
        )
    },
    "replayed-save": {"place = self._journal.events.place": "place = self._journal.seq"},
    "unordered-save": {"await self.read(write)": "await self._read_unordered(write)"},
    "dead-letter": {"is_abandoned and run.pauses": "False"},
    "needless-pause": {
        "if recorded := self._unasked.pop(name, None):": (
            "if (recorded := self._unasked.get(name)) and recorded.kind not in _WAITS"
            " and self._unasked.pop(name):"
        )
    },
    "unknown-version": {
        "parse = partial(shaped, id=int, incarnation=int)": (
            'self._registration.pop("version", None);'
            " parse = partial(shaped, id=int, incarnation=int)"
        )
    },
    "hasty-drain": {
        "return await self._record(operation, step, value, this_try)": (
            "return self._stop(step, RetryLater(0.001)) if self._gate.is_closed()"
            " else await self._record(operation, step, value, this_try)"
        )
    },
    "skipped-signal": {
        "or one.kind not in _WAITS)": 'or one.kind not in _WAITS if one.kind != "signal")'
    },
    "skipped-sleep": {
        "or one.kind not in _WAITS)": 'or one.kind not in _WAITS if one.kind != "sleep")'
    },
    "counted-events": {"self._unused = event_notes.Unused(noted)": "pass"},
    "hashed-events": {"taken = events[: self._counts[place]]": "taken = events[:0]"},
}

TYPESCRIPT_INTERRUPT = (
    "cancellation.interrupt(waits, inDoubt, this.#lastWait.among(this.#operations.values()));"
)

TYPESCRIPT = {
    "call-order": {"position = operation.position;": "position = AT_ONCE;"},
    "early-steps": {
        "if (this.hasEnded || this.#deliver()) return;": (
            "if (!this.cancellation.isPending) { this.#stage(); this.#startSteps(); }"
            " if (this.hasEnded || this.#deliver()) return;"
        )
    },
    "failure-position": {"[facts.after, 1, seq]": "[seq, 0, 0]"},
    "lost-cause": {"= restoreCause(facts);": "= undefined;"},
    "late-spawn": {
        TYPESCRIPT_INTERRUPT: (
            f"{TYPESCRIPT_INTERRUPT} for (const one of this.#new)"
            ' if (one.kind === "child") this.journal.add(one.addition);'
        )
    },
    "one-branch-cancel": {
        TYPESCRIPT_INTERRUPT: (
            f"{TYPESCRIPT_INTERRUPT} this.#onDelivered(cancellation.seq);"
            " for (const other of waits.slice(1)) this.#waits.register(other);"
            " this.#waits.remove(waits[0]); waits[0].reject(cancellation.error()); return false;"
        )
    },
    "late-result": {"this.cancellation.isLate(operation)": "false"},
    "unrecorded-step": {"this.#running.get(operation)?.ended": "undefined"},
    "abandoned-child": {"forgotten.filter(isDue)": "[]"},
    "aborted-payment": {"isInterruptible: interruptible,": "isInterruptible: true,"},
    "trusted-crash": {"this.#isRetracing = isReplay;": "this.#isRetracing = false;"},
    "dead-letter": {"!failure.isFinal && mode.pausesAt(thrown)": "false"},
    "skipped-signal": {
        "countsWaits || !isWait(entry)": '(countsWaits && entry.kind !== "signal") || !isWait(entry)'
    },
    "counted-events": {"noted && hasChanged ?": "noted && false ?"},
}

RUST = {
    "call-order": {"positions.max()": "positions.max().filter(|_position| false)"},
    "failure-position": {
        "Position { seq: after, failure: Some(entry.seq) }": (
            "Position { seq: entry.seq.max(after), failure: None }"
        )
    },
    "one-branch-cancel": {
        "self.waits.offer(id, Offer::Interruption);": (
            "if self.waits.has_offers() { self.waits.register(id, &self.operations); }"
            " else { self.waits.offer(id, Offer::Interruption); }"
        )
    },
}

MUTATIONS = [
    Mutation(language, name, replacements)
    for language, table in (("python", PYTHON), ("typescript", TYPESCRIPT), ("rust", RUST))
    for name, replacements in table.items()
]
