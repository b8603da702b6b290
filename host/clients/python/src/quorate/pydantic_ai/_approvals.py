"""Names the signals of approvals, and honours the recorded ones after a deploy.

A signal's name has the approval's number within its run. A deploy that changes which calls need an
approval would renumber the others, so each call first looks for a number that the journal has.
"""

import itertools
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from pydantic_ai import ApprovalRequired, ToolCallPart

from .._ai.approvals import PREFIX, signal_of
from .._ai.scope import MODEL, TOOL, Scope
from .._workflow import guard

_by_attempt: WeakKeyDictionary[object, "Approvals"] = WeakKeyDictionary()


@dataclass
class _Numbering:
    """The approvals that one scope has asked for in this attempt."""

    taken: set[int] = field(default_factory=set)
    # The `seq` of each call's latest approval, if an earlier attempt recorded it.
    recorded: dict[str, int] = field(default_factory=dict)

    def free(self, count: int) -> list[int]:
        numbers = (number for number in itertools.count(1) if number not in self.taken)
        return list(itertools.islice(numbers, count))


class Approvals:
    """The approvals of one attempt, whose journal must be loaded."""

    def __init__(self, scope: Scope) -> None:
        # The `seq` of each recorded approval that this attempt has not asked for.
        self._unasked = _positions(scope, _is_approval)
        self._numberings: WeakKeyDictionary[Scope, _Numbering] = WeakKeyDictionary()

    @staticmethod
    def of(scope: Scope) -> "Approvals":
        if scope.run not in _by_attempt:
            _by_attempt[scope.run] = Approvals(scope)
        return _by_attempt[scope.run]

    def name_signals(self, scope: Scope, calls: Sequence[ToolCallPart]) -> list[str]:
        """Returns the signal of each call."""
        numbering = self._numbering(scope)
        signals: dict[int, str] = {}
        for index, call in enumerate(calls):
            numbering.recorded.pop(call.tool_call_id, None)
            if number := self._recorded_number(scope, call):
                signals[index] = _signal(scope, call, number)
                numbering.taken.add(number)
                numbering.recorded[call.tool_call_id] = self._unasked.pop(signals[index])

        new = [index for index in range(len(calls)) if index not in signals]
        for index, number in zip(new, numbering.free(len(new)), strict=True):
            signals[index] = _signal(scope, calls[index], number)
            numbering.taken.add(number)
            self._unasked.pop(signals[index], None)
        return [signals[index] for index in range(len(calls))]

    async def hold_back(
        self,
        scope: Scope,
        call: ToolCallPart,
        execute: Callable[[], Awaitable[Any]],
        *,
        is_inline: bool,
    ) -> Any:
        """Executes a call that is not approved, unless an earlier attempt asked for its approval.

        Unchanged code may take steps before it requires the approval itself. So the call is
        deferred only when it goes beyond the entries that came before the approval.
        """
        if not (number := self._recorded_number(scope, call)):
            return await execute()
        approval = self._unasked[_signal(scope, call, number)]

        def refuse_later(name: str) -> None:
            if _position(scope, name) > approval:
                raise ApprovalRequired

        outer = guard.current.set(refuse_later)
        try:
            result = await execute()
        finally:
            guard.current.reset(outer)

        # A step that came before the approval belongs to an equal call that needed none.
        if is_inline:
            raise ApprovalRequired
        return result

    def resume_recorded_execution(self, scope: Scope, call: ToolCallPart, label: str) -> None:
        """Gives an approved call the name under which an earlier attempt executed it.

        A call that deferred itself is executed a second time, under the label's next number.
        Whether it does so may have changed with a deploy.
        """
        approval = self._numbering(scope).recorded.get(call.tool_call_id)
        if approval is None:
            return

        end = _end_of_round(scope)
        expected = scope.next_number(label)
        for number in filter(None, [expected, expected - 1, expected + 1]):
            prefix = f"{scope.name_of(label, number)}/"
            if any(approval < seq < end for seq in _positions_under(scope, prefix)):
                return scope.set_next_number(label, number)

    def _numbering(self, scope: Scope) -> _Numbering:
        return self._numberings.setdefault(scope, _Numbering())

    def _recorded_number(self, scope: Scope, call: ToolCallPart) -> int | None:
        # An equal call in a later response has an approval of its own.
        end = _end_of_round(scope)
        candidates = {signal for signal, seq in self._unasked.items() if seq < end}

        for number in self._numbering(scope).free(len(candidates)):
            if _signal(scope, call, number) in candidates:
                return number
        return None


def _signal(scope: Scope, call: ToolCallPart, number: int) -> str:
    return signal_of(scope, scope.name_of("approval", number), call.tool_name, call.args_as_dict())


def _is_approval(name: str, kind: str) -> bool:
    return kind == "signal" and name.startswith(PREFIX)


def _end_of_round(scope: Scope) -> float:
    """The `seq` of the model's next response."""
    return _position(scope, scope.name_of(MODEL, scope.next_number(MODEL)))


def _position(scope: Scope, name: str) -> float:
    """The `seq` of an entry. One that the journal lacks comes after all others."""
    entry = scope.run.entries.get(name)
    return entry[1] if entry else math.inf


def _positions(scope: Scope, is_wanted: Callable[[str, str], bool]) -> dict[str, int]:
    entries = scope.run.entries.items()
    return {name: seq for name, (kind, seq) in entries if is_wanted(name, kind)}


def _positions_under(scope: Scope, prefix: str) -> list[float]:
    # A long name is clipped, and so lacks the end of its prefix.
    step = Scope(scope.job, prefix).name_of(TOOL, 1)
    others = _positions(scope, lambda name, _kind: name.startswith(prefix))
    return [_position(scope, step), *others.values()]
