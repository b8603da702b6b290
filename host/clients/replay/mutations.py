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
        return VIOLATIONS[self.name]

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
        "self.cancellation.interrupt(waits)": (
            "self.cancellation.interrupt(waits);"
            " [self.stage(one) for one in self._new if one.kind == 'child']"
        ),
    },
    "one-branch-cancel": {
        "self.cancellation.interrupt(waits)": (
            "self.cancellation.interrupt(waits);"
            " self._end_wait(waits[0], self.cancellation.error());"
            " self._arrived += waits[1:]; return self.poke()"
        ),
        "self._missed.add(task)": "pass",
    },
    "late-result": {"any(map(self.cancellation.is_late, met))": "False"},
    "unrecorded-step": {"await self._until(lambda: not scheduler.steps.are_running)": "pass"},
}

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
        "cancellation.interrupt(waits);": (
            "cancellation.interrupt(waits); for (const one of this.#new)"
            ' if (one.kind === "child") this.journal.add(one.addition);'
        )
    },
    "one-branch-cancel": {
        "cancellation.interrupt(waits);": (
            "cancellation.interrupt(waits); this.#onDelivered();"
            " for (const other of waits.slice(1)) this.#waits.register(other);"
            " this.#waits.remove(waits[0]); waits[0].reject(cancellation.error()); return false;"
        )
    },
    "late-result": {"this.cancellation.isLate(operation)": "false"},
    "unrecorded-step": {"this.#running.get(operation)?.ended": "undefined"},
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
