"""Implements wit/balancing.wit. The algorithm is in fewest.py."""

from componentize_py_types import Err
from wit_world.exports.balancing import Descriptor
from wit_world.imports.types import Fault_Invalid, Outcome, Snapshot

from fewest import Fewest


class Balancing:
    def describe(self) -> Descriptor:
        return Descriptor(
            name="my-plugin",
            state_schema=1,
            reads_schemas=[1],
            features=["in-flight"],
            max_batch=1024,
        )


class Pool:
    def __init__(self) -> None:
        self.fewest = Fewest()

    @classmethod
    def open(cls, config: bytes, seed: int) -> "Pool":
        if config:
            raise Err(Fault_Invalid("there is nothing to configure"))
        return cls()

    @classmethod
    def restore(cls, config: bytes, seed: int, prior: Snapshot) -> "Pool":
        return cls.open(config, seed)

    def replace(self, revision: int, slots: list[int], columns: list[int]) -> None:
        self.fewest.in_flight = dict(zip(slots, columns))

    def patch(self, feature: int, slots: list[int], values: list[int]) -> None:
        self.fewest.in_flight.update(zip(slots, values))

    def pick(self, key: int, cost: int) -> int | None:
        return self.fewest.pick()

    def pick_batch(self, first_key: int, count: int) -> list[int]:
        picks = [self.fewest.pick() for _ in range(count)]
        return [slot for slot in picks if slot is not None]

    def observe(self, slots: list[int], latency_us: list[int], outcomes: list[Outcome]) -> None:
        for slot in slots:
            self.fewest.ended(slot)

    def save(self) -> Snapshot:
        """Returns an empty snapshot, because the node sends the in-flight counts again."""
        return Snapshot(schema=1, applied=0, body=b"")
