"""An order as a durable workflow: charges, ships each item in a child task, and awaits approval."""

from componentize_py_types import Err
from wit_world.exports.working import Descriptor, Payload, Payload_Inline, Work
from wit_world.imports import journal
from wit_world.imports.types import Fault_Invalid

DAY_MS = 86_400_000


class Working:
    def describe(self) -> Descriptor:
        return Descriptor(name="order", capabilities=["order", "ship"])

    def handle(self, work: Work) -> Payload:
        if not isinstance(work.input, Payload_Inline):
            raise Err(Fault_Invalid("send the items inline"))
        text = work.input.value.decode()
        result = f"shipped {text}" if work.capability == "ship" else order(text)
        return Payload_Inline(result.encode())


def order(items: str) -> str:
    pay("charge")
    parts = {f"ship/{i}": item for i, item in enumerate(items.split(","))}
    for name, item in parts.items():
        journal.spawn(name, "ship", item.encode(), None)
    lines = []
    for outcome in journal.all(list(parts)):
        if isinstance(outcome, journal.Outcome_Failed):
            raise Err(Fault_Invalid(outcome.value))
        lines.append(outcome.value.decode())
    if journal.signal("approval", DAY_MS) is None:
        pay("refund")
        return "refunded"
    journal.sleep("cool-off", 100)
    return "\n".join(lines)


def pay(name: str) -> None:
    """A step that stands in for a request to a payment service."""
    if journal.begin_step(name) is None:
        print("paying with key", journal.key(name))
        journal.end_step(name, journal.Outcome_Succeeded(b"paid"))
