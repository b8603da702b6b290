"""The events that an attempt has emitted and not yet stored. See the event protocol."""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from .._errors import PermanentError
from .._values import to_inline
from . import event_notes
from .link import REQUEST_BYTES, Json

# The API's limits. Each event of a step counts with the overhead.
_EVENT_BYTES_MAX = 64 << 10
_STEP_BYTES_MAX = 1 << 20
_OVERHEAD_BYTES = 16
_SEQ_MAX = 999_990
# An event's or a drop's JSON, apart from its content, and that of a dropped range.
_FRAME_BYTES = 64
_RANGE_BYTES = 18
# From this size, the events outside steps get a write of their own.
_BACKLOG_BYTES = 256 << 10
# `emit` cannot wait for the cluster, so it raises at this size.
_BACKLOG_BYTES_MAX = 128 << 20


@dataclass(eq=False)
class Emitted:
    data: bytes
    in_step: bool
    # The number of earlier events, including those that take no `seq`.
    index: int
    # The handler's place in the journal at the time.
    place: int
    # 0 until the event is numbered.
    seq: int = 0
    # Whether a write is about to store it, so that it need not be published.
    is_storing: bool = False

    @property
    def size(self) -> int:
        """The size in a request, which exceeds the size that the API's limits count."""
        return _FRAME_BYTES + len(self.data) * 4 // 3

    def encode(self) -> Json:
        assert self.seq
        return {"seq": self.seq, "data": to_inline(self.data), "in_step": self.in_step}


@dataclass(eq=False)
class StepTry:
    """One call of a step's function."""

    name: str
    events: list[Emitted] = field(default_factory=list)
    counted_bytes: int = 0
    has_lost_lock: bool = False


class EventLog:
    """All methods need the journal's lock."""

    def __init__(self) -> None:
        self.open_tries: set[StepTry] = set()
        self.count = 0
        # The events below this index do not depend on how the attempt ends.
        self._kept_count = 0
        self._is_sealed = False
        # The later ones may report a failure, and are stored only if it is final.
        self._has_failed = False
        self._is_final = False
        # The numbers that events have taken, and that they and their drops may yet take.
        self._reserved = 0
        self.last_seq = 0
        # How many more events outside steps an earlier attempt has stored; `None` if unknown.
        self._to_skip: int | None = 0
        # The number of the task's events outside steps that are stored, or are in a write.
        self._stored_count: int | None = 0
        # The highest `seq` among the outcomes that the handler has been given.
        self.place = 0
        # The version of the worker's code, which the notes of events name.
        self.version: str | None = None
        # The journal as the attempt found it.
        self._found: list[Json] | None = None
        # Set if the run has changed version, so that events are matched instead of counted.
        self._unused: event_notes.Unused | None = None
        # Events of one place that match no stored one, but may yet turn out to replace one.
        self._unmatched: list[Emitted] = []
        # The events below this index wait for no further ones.
        self._decided_count = 0
        self._unnumbered: deque[Emitted] = deque()
        self._unstored: dict[int, Emitted] = {}
        self._drops: dict[int, list[list[int]]] = {}
        # The numbered events outside steps that no write has taken.
        self._outside: deque[Emitted] = deque()
        # The size of all unstored events outside steps.
        self._backlog_bytes = 0

    # Emitting.

    def add(self, data: bytes, step: StepTry | None) -> None:
        """Ignores an event that comes after the end of its try, or of the handler."""
        if len(data) > _EVENT_BYTES_MAX:
            raise PermanentError(f"the event has {len(data)} bytes; the limit is 64 KiB")
        is_late = step not in self.open_tries if step else self._is_sealed
        if is_late:
            return

        numbers = 2 if step and not step.events else 1
        if self._reserved + numbers > _SEQ_MAX:
            raise PermanentError(f"an attempt can emit at most {_SEQ_MAX} events")

        event = Emitted(data, step is not None, self.count, self.place)
        if step:
            counted_bytes = step.counted_bytes + _OVERHEAD_BYTES + len(data)
            if counted_bytes > _STEP_BYTES_MAX:
                raise PermanentError(f"the events of the step {step.name!r} exceed 1 MiB")
            step.counted_bytes = counted_bytes
            step.events.append(event)
        elif self._backlog_bytes > _BACKLOG_BYTES_MAX:
            raise BufferError("the handler emits events faster than the cluster stores them")
        else:
            self._backlog_bytes += event.size

        self.count += 1
        self._reserved += numbers
        self._unnumbered.append(event)
        self._number()

    def begin_try(self, name: str) -> StepTry:
        step = StepTry(name)
        self.open_tries.add(step)
        self.keep_emitted()
        return step

    def keep_emitted(self) -> None:
        """The events so far are stored even if the attempt fails, because the next repeats them."""
        if not self._has_failed:
            self._kept_count = self.count
        self.decide()

    def drop(self, events: list[Emitted]) -> None:
        """Withdraws the events of a try."""
        if unnumbered := {event for event in events if not event.seq}:
            self._unnumbered = deque(one for one in self._unnumbered if one not in unnumbered)

        ranges: list[list[int]] = []
        for seq in (event.seq for event in events if event.seq):
            del self._unstored[seq]
            if ranges and ranges[-1][1] == seq - 1:
                ranges[-1][1] = seq
            else:
                ranges.append([seq, seq])

        if ranges:
            self.last_seq += 1
            self._drops[self.last_seq] = ranges

    def seal(self, *, has_failed: bool) -> None:
        """Takes no further event from outside a step.

        The last events before a failure may report it. If the write of a step that still runs
        stored them, the next attempt would skip as many of its own.
        """
        self._is_sealed = True
        self._has_failed |= has_failed
        self.decide()

    def keep_all(self) -> None:
        """No attempt follows the failure by itself, so its last events are stored after all."""
        self._is_final = True

    # Replaying.

    def expect_replay(self) -> None:
        self._to_skip = self._stored_count = None

    @property
    def needs_journal(self) -> bool:
        """Whether only the journal is missing to tell which events to skip."""
        return self._to_skip is None and self._stored_count is not None

    def on_loaded(self, entries: list[Json]) -> None:
        self._found = entries
        self._choose_skipping()

    def move_to(self, place: int) -> None:
        if place > self.place:
            self.place = place
            self.decide()

    def decide(self) -> None:
        """Stops waiting for further events of the current place."""
        self._decided_count = self.count
        if self._unnumbered or self._unmatched:
            self._number()

    @property
    def needs_stored_count(self) -> bool:
        return bool(self._unnumbered)

    def on_stored_count(self, count: int) -> None:
        """Only the first answer counts, because later ones include this attempt's events."""
        if self._stored_count is None:
            self._stored_count = count
            self._choose_skipping()

    def _choose_skipping(self) -> None:
        count = self._stored_count
        if count is None or self._to_skip is not None:
            return

        noted = None
        if count:
            if self._found is None:
                return
            noted = event_notes.parse(self._found, count)

        if noted and any(event.version != self.version for event in noted):
            self._unused = event_notes.Unused(noted)
        self._to_skip = 0 if self._unused else count
        self._number()

    def _number(self) -> None:
        while self._unnumbered and (self._to_skip is not None or self._unnumbered[0].in_step):
            event = self._unnumbered.popleft()
            if event.in_step:
                self._assign_seq(event)
            elif self._unused:
                self._match(event, self._unused)
            elif self._to_skip:
                self._to_skip -= 1
                self._skip(event)
            else:
                self._assign_seq(event)

        if self._unmatched and self._unmatched[0].index < self._decided_count:
            self._release_unmatched()

    def _match(self, event: Emitted, unused: event_notes.Unused) -> None:
        if self._unmatched and self._unmatched[0].place != event.place:
            self._release_unmatched()

        if unused.take_equal(event.place, event.data):
            self._skip(event)
        elif (stand_in := unused.displace(event.place, event.data)) is not None:
            self._backlog_bytes -= event.size
            event.data = stand_in
            self._backlog_bytes += event.size
            self._unmatched.insert(0, event)
        else:
            self._unmatched.append(event)
        if self._unmatched and not unused.may_recur(event.place):
            self._release_unmatched()

    def _release_unmatched(self) -> None:
        """An event may hold the time, so the first ones stand for the stored ones that are left."""
        assert self._unused
        events = self._unmatched
        self._unmatched = []

        replaced = self._unused.take_any(events[0].place, [event.data for event in events])
        for event in events[:replaced]:
            self._skip(event)
        for event in events[replaced:]:
            self._assign_seq(event)

    def _skip(self, event: Emitted) -> None:
        self._reserved -= 1
        self._backlog_bytes -= event.size

    def _assign_seq(self, event: Emitted) -> None:
        self.last_seq += 1
        event.seq = self.last_seq
        self._unstored[event.seq] = event
        if not event.in_step:
            self._outside.append(event)

    # Storing.

    def awaits_write(self, until: int) -> bool:
        """Whether one of the first `until` events is from outside a step, and in no write."""
        waiting = self._outside or self._unnumbered
        return bool(waiting) and waiting[0].index < self._storable(until)

    def _storable(self, until: int) -> int:
        return min(until, self._kept_count) if self._has_failed and not self._is_final else until

    @property
    def has_backlog(self) -> bool:
        return self._backlog_bytes > _BACKLOG_BYTES

    def hold_for_write(self) -> None:
        """Keeps the unpublished events outside steps from readers until they are stored."""
        for event in (*self._outside, *self._unmatched, *self._unnumbered):
            event.is_storing |= not event.in_step

    def take_outside(self, until: int, space: int) -> list[Emitted]:
        taken = []
        until = self._storable(until)
        while self._outside and self._outside[0].index < until:
            space -= self._outside[0].size + self.note_bytes
            if space < 0:
                break
            taken.append(self._outside.popleft())
        return taken

    @property
    def note_bytes(self) -> int:
        """What each event outside a step adds to the notes of its write, if there are any."""
        is_noted = self.version is not None or self._unused is not None
        return event_notes.NOTED_EVENT_BYTES if is_noted else 0

    def notes_for(self, events: list[Emitted]) -> list[Json]:
        """Call this once for each write, in order. Returns the entries to add to it."""
        outside = [(event.place, event.data) for event in events if not event.in_step]
        if not (outside and self.note_bytes):
            return []

        assert self._stored_count is not None
        first = self._stored_count
        self._stored_count += len(outside)
        # A retry may not repeat the report of a failure. A note without a version has the next
        # attempt match its events by their places, instead of skipping as many as are stored.
        may_report = self._is_final and any(event.index >= self._kept_count for event in events)
        return event_notes.encode(first, outside, None if may_report else self.version)

    def on_stored(self, events: Iterable[Emitted]) -> None:
        for event in events:
            del self._unstored[event.seq]
            if not event.in_step:
                self._backlog_bytes -= event.size

    def for_completion(self) -> list[Json]:
        """Repeats the events of a write in flight, which the completion may overtake."""
        assert self._is_sealed and not (self._unnumbered or self._unmatched)
        self.hold_for_write()
        return [event.encode() for event in self._unstored.values() if not event.in_step]

    # Publishing.

    @property
    def has_live(self) -> bool:
        """Whether a new leader would lack anything."""
        return bool(self._unstored or self._drops or self._unnumbered)

    def publication(self, seq: int) -> tuple[Json, int]:
        """Returns a request with the events and drops from `seq` on, and the `seq` after them."""
        events = []
        drops = []
        size = 0
        while seq <= self.last_seq and size < REQUEST_BYTES:
            if ranges := self._drops.get(seq):
                drops.append({"seq": seq, "ranges": ranges})
                size += _FRAME_BYTES + _RANGE_BYTES * len(ranges)
            elif (event := self._unstored.get(seq)) and not event.is_storing:
                events.append(event.encode())
                size += event.size
            seq += 1
        return {"events": events, "drops": drops}, seq
