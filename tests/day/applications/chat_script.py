"""What the model says in the chat example, and the transcript and history that must result."""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from llm.upstream import Order

from ..mocks import Reply
from ..verdict import Violation, expect_equal

_STAGES = ("research", "refund", "reply")
_REPLY_SECONDS = 2
_REFUNDED = "The order is refunded."


class Stop(Enum):
    """The moment at which the customer presses Stop."""

    QUESTION = auto()
    PAYMENT = auto()
    ANSWER = auto()


@dataclass(frozen=True)
class Turn:
    """One message. Its order number is in all of its model requests and effects."""

    order: int
    # The messages in the history, including this one.
    position: int
    is_approved: bool
    stop: Stop | None = None

    @property
    def message(self) -> str:
        return f"Order {self.order} arrived broken."

    @property
    def payment(self) -> str:
        return f"refunding order {self.order}"

    @property
    def answer(self) -> str:
        """The effect of the last model request."""
        return f"model reply {self.order}"

    @property
    def is_paid(self) -> bool:
        return self.is_approved and self.stop is not Stop.QUESTION

    @property
    def words(self) -> str:
        """The answer, as far as the customer gets it."""
        if self.stop in (Stop.QUESTION, Stop.PAYMENT):
            return ""
        return "".join(_answer(self.order, self.position))

    def effects(self) -> list[str]:
        effects = [f"model {stage} {self.order}" for stage in ("research", "expert", "refund")]
        if self.is_paid:
            effects.append(self.payment)
        if self.words:
            effects.append(self.answer)
        return effects

    def transcript(self) -> list[str]:
        lines = [
            f"user: {self.message}",
            "tool: look_up",
            "tool: ask_expert",
            f"expert: {''.join(_advice(self.order))}",
            "tool: refund",
            "approval: refund",
        ]
        if self.stop is not Stop.QUESTION:
            lines.append(f"decision: {self.is_approved}")
        if self.words:
            lines.append(f"reply: {self.words}")
        return [*lines, "end: cancelled" if self.stop else "end: completed"]


def _advice(order: int) -> list[str]:
    return Order(f"advice-{order}").tokens()[:4]


def _answer(order: int, position: int) -> list[str]:
    return [*Order(f"answer-{order}").tokens()[:4], f" That settles message {position}."]


class Script:
    """Answers as the model, and keeps the history that the model was given for each turn."""

    def __init__(self) -> None:
        self._histories: dict[int, list[Any]] = {}

    def reply(self, request: Any) -> Reply:
        messages = request["messages"]
        prompts = [index for index, message in enumerate(messages) if message["role"] == "user"]
        order = int(messages[prompts[-1]]["content"].split()[1])

        answers = sum(message["role"] == "assistant" for message in messages[prompts[-1] :])
        stage = _STAGES[answers] if request.get("tools") else "expert"
        effect = f"model {stage} {order}"

        match stage:
            case "research":
                self._histories[order] = messages[: prompts[-1]]
                question = {"question": f"Order {order} is broken. Refund it?"}
                calls: dict[str, object] = {"look_up": {"order": order}, "ask_expert": question}
                return Reply(effect, _REPLY_SECONDS, calls=calls)
            case "expert":
                return Reply(effect, _REPLY_SECONDS, _advice(order))
            case "refund":
                return Reply(effect, _REPLY_SECONDS, calls={"refund": {"order": order}})
            case _:
                return Reply(effect, _REPLY_SECONDS, _answer(order, len(prompts)))

    def expect_remembered(self, earlier: Turn, by: Turn) -> None:
        """Checks that a later turn's model was told of the message, the tool calls and the words."""
        history = self._histories[by.order]
        what = f"the history of order {by.order}"
        said = [(message["role"], message.get("content")) for message in history]
        if ("user", earlier.message) not in said:
            raise Violation(f"{what} lacks the message {earlier.message!r}")
        if earlier.words and ("assistant", earlier.words) not in said:
            raise Violation(f"{what} lacks the words {earlier.words!r}")

        # Providers refuse a history in which a call has no result.
        calls = [call for message in history for call in message.get("tool_calls", [])]
        results = {it["tool_call_id"]: it["content"] for it in history if it["role"] == "tool"}
        expect_equal(f"the answered calls in {what}", set(results), {it["id"] for it in calls})

        refunds = [
            results[call["id"]] == _REFUNDED
            for call in calls
            if call["function"]["name"] == "refund"
            and json.loads(call["function"]["arguments"]) == {"order": earlier.order}
        ]
        expect_equal(f"the refunds of order {earlier.order} in {what}", refunds, [earlier.is_paid])


def render(events: Iterable[Any]) -> list[str]:
    """Returns the lines that the example's page shows."""
    shown: list[Any] = []
    for event in events:
        for first, last in event.get("dropped", []):
            shown = [it for it in shown if not first <= it["offset"] <= last]
        shown.append(event)

    lines: list[str] = []
    for event in shown:
        if event["kind"] == "end":
            lines.append(f"end: {event['state']}")

        match event.get("data"):
            case {"type": "user", "text": text}:
                lines.append(f"user: {text}")
            case {"type": "tool" | "approval" as kind, "tool": tool}:
                lines.append(f"{kind}: {tool}")
            case {"type": "decision", "approved": is_approved}:
                lines.append(f"decision: {is_approved}")
            case {"type": "text", "text": text, **rest}:
                speaker = "expert: " if "parent" in rest else "reply: "
                if not (lines and lines[-1].startswith(speaker)):
                    lines.append(speaker)
                lines[-1] += text
    return lines
