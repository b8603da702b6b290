"""What the model says in the chat example, and the transcript that must result."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from llm.upstream import Order

from ..mocks import Reply

_STAGES = ("research", "refund", "reply")
_REPLY_SECONDS = 2


@dataclass(frozen=True)
class Turn:
    """One message. Its order number is in all of its model requests and effects."""

    order: int
    # The messages in the history, including this one.
    position: int
    is_approved: bool

    @property
    def message(self) -> str:
        return f"Order {self.order} arrived broken."

    def effects(self) -> list[str]:
        effects = [f"model {stage} {self.order}" for stage in (*_STAGES, "expert")]
        if self.is_approved:
            effects.append(f"refunding order {self.order}")
        return effects

    def transcript(self) -> list[str]:
        return [
            f"user: {self.message}",
            "tool: look_up",
            "tool: ask_expert",
            f"expert: {''.join(_advice(self.order))}",
            "tool: refund",
            "approval: refund",
            f"decision: {self.is_approved}",
            f"reply: {''.join(_answer(self.order, self.position))}",
            "end: completed",
        ]


def _advice(order: int) -> list[str]:
    return Order(f"advice-{order}").tokens()[:4]


def _answer(order: int, position: int) -> list[str]:
    return [*Order(f"answer-{order}").tokens()[:4], f" That settles message {position}."]


def reply(request: Any) -> Reply:
    messages = request["messages"]
    prompts = [message["content"] for message in messages if message["role"] == "user"]
    order = int(prompts[-1].split()[1])

    answers = sum(message["role"] == "assistant" for message in messages)
    stage = _STAGES[answers % len(_STAGES)] if request.get("tools") else "expert"
    effect = f"model {stage} {order}"

    match stage:
        case "research":
            question = {"question": f"Order {order} is broken. Refund it?"}
            calls: dict[str, object] = {"look_up": {"order": order}, "ask_expert": question}
            return Reply(effect, _REPLY_SECONDS, calls=calls)
        case "expert":
            return Reply(effect, _REPLY_SECONDS, _advice(order))
        case "refund":
            return Reply(effect, _REPLY_SECONDS, calls={"refund": {"order": order}})
        case _:
            return Reply(effect, _REPLY_SECONDS, _answer(order, len(prompts)))


def render(events: Iterable[Any]) -> list[str]:
    """Returns the lines that the example's page shows."""
    shown: list[Any] = []
    for event in events:
        for first, last in event["dropped"] or []:
            shown = [it for it in shown if not first <= it["offset"] <= last]
        shown.append(event)

    lines: list[str] = []
    for event in shown:
        if event["kind"] == "end":
            lines.append(f"end: {event['state']}")

        match event["data"]:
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
