"""Keeps an agent's items in the session's state, also those of a turn that does not complete.

Each item of the list is one turn. Every tool call in it has an output, without which providers
refuse a conversation.
"""

from collections.abc import Sequence
from typing import Any

from .._ai import NOT_RUN, UNKNOWN
from .._ai.events import text_of
from .._errors import Cancelled, PermanentError
from .._job import Job

# An input item of the SDK, as a dict.
Item = Any


class History:
    """Without a `key`, the history is empty and stores nothing."""

    def __init__(self, job: Job, key: str | None, prompt: str | Sequence[Item]) -> None:
        self._job = job
        self._key = key
        self._has_turn = False
        self._earlier: list[list[Item]] = []
        is_text = isinstance(prompt, str)
        self._prompt = [{"role": "user", "content": prompt}] if is_text else list(prompt)

        # The earlier responses with their outputs, and the response whose tools are being called.
        self._finished: list[Item] = []
        self._response: list[Item] = []
        self._outputs: dict[str, object] = {}
        # The call of each tool's step, and the words of a request that a cancel has aborted.
        self._calls: dict[str, str] = {}
        self._aborted_text = ""

    async def load(self, last: int | None) -> None:
        if self._key is None:
            return
        turns = await self._job.state.get(self._key, [], last=last)
        if not (isinstance(turns, list) and all(isinstance(turn, list) for turn in turns)):
            raise PermanentError(
                f"the state {self._key!r} is not a list of turns, each a list of items"
            )
        self._earlier = turns

    def input(self) -> list[Item]:
        return [item for turn in [*self._earlier, self._prompt] for item in turn]

    def on_request(self, input: str | list[Item]) -> None:
        """Takes the outputs that the SDK has written itself, as for a handoff."""
        for item in [] if isinstance(input, str) else input:
            if item.get("type") == "function_call_output":
                self._outputs[item["call_id"]] = item["output"]

        self._finished += self._answered_response()
        self._response = []
        self._outputs = {}

    def on_response(self, items: list[Item]) -> None:
        self._response = items

    def on_output(self, call: str, output: object) -> None:
        self._outputs[call] = output

    def on_cancel(self, step: str, cancel: Cancelled, *, has_tokens: bool) -> None:
        if step in self._calls and step not in cancel.in_doubt:
            self._outputs[self._calls[step]] = NOT_RUN
        if has_tokens:
            self._aborted_text += text_of(cancel.events)

    async def save_begun(self, call: str, step: str) -> None:
        self._calls[step] = call
        self.on_output(call, UNKNOWN)
        await self.save()

    async def save(self) -> None:
        if self._key is None:
            return
        replies = self._finished + self._answered_response()
        if self._aborted_text.strip():
            replies.append({"role": "assistant", "content": self._aborted_text})

        self.write(replies)
        await self._job.state.save()

    def write(self, replies: list[Item]) -> None:
        if self._key is None:
            return
        state = self._job.state
        write = state._replace_last if self._has_turn else state.append
        write(self._key, self._prompt + replies)
        self._has_turn = True

    async def drop_stopped_prompts(self) -> bool:
        """Removes the unanswered messages of stopped turns, if this turn has no response yet.

        Returns whether there were any.
        """
        if self._key is None or self._finished or self._response:
            return False

        dropped = 0
        while self._earlier and not any(map(_is_from_model, self._earlier[-1])):
            self._earlier.pop()
            dropped += 1

        if dropped:
            state = self._job.state
            state.set(self._key, (await state.get(self._key))[:-dropped])
        return dropped > 0

    def _answered_response(self) -> list[Item]:
        calls = [it["call_id"] for it in self._response if it.get("type") == "function_call"]
        outputs = [
            {
                "type": "function_call_output",
                "call_id": it,
                "output": self._outputs.get(it, NOT_RUN),
            }
            for it in calls
        ]
        return self._response + outputs


def _is_from_model(item: Item) -> bool:
    return item.get("role") not in ("user", "system", "developer")
