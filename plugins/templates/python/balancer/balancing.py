"""Implements wit/balancing.wit for policy.py. You should not need to edit this file."""

import json
from operator import attrgetter

from componentize_py_types import Err
from wit_world.exports import balancing as wit
from wit_world.imports.types import Fault_Invalid, Fault_UnsupportedSchema, Snapshot

import policy
from routing import Decision, Endpoint, Inputs, Observation, Rejection, Work, pick, split_mix

NAME = "my-plugin"
STATE_SCHEMA: int = getattr(policy, "state_schema", 1)

# This runs during the build.
if sum(hasattr(policy, name) for name in ("score", "choose", "decide")) != 1:
    raise TypeError("policy.py must define exactly one of `score`, `choose` and `decide`")


def set_load(endpoint: Endpoint, load: wit.Load) -> None:
    endpoint.in_flight = load.in_flight
    endpoint.total_in_flight = load.total_in_flight
    endpoint.latency_us = load.latency_us
    endpoint.success_ppm = load.success_ppm


def to_wit(decision: Decision) -> wit.Decision:
    if isinstance(decision, Endpoint):
        return wit.Decision_Endpoint(decision.slot)
    if decision is None:
        return wit.Decision_Wait()
    if not isinstance(decision, Rejection):
        raise TypeError("a policy must return one of the endpoints, a rejection, or None")

    return wit.Decision_Reject(wit.Rejection(**vars(decision)))


class Balancing:
    def describe(self) -> wit.Descriptor:
        return wit.Descriptor(name=NAME, state_schema=STATE_SCHEMA, reads_schemas=[STATE_SCHEMA])


class Pool:
    def __init__(self, seed: int) -> None:
        self.by_slot: dict[int, Endpoint] = {}
        # Ordered by id, so that all nodes show a policy the same list. None after a change.
        self.ordered: list[Endpoint] | None = None
        self.entry_labels: dict[str, str] = {}
        self.seed = split_mix(seed)
        self.draws = 0

    @classmethod
    def open(cls, config: bytes, seed: int) -> "Pool":
        if hasattr(policy, "configure"):
            try:
                policy.configure(json.loads(config.decode()) if config else {})
            except Exception as error:
                raise Err(Fault_Invalid(f"{type(error).__name__}: {error}")) from error
        elif config:
            raise Err(Fault_Invalid("there is nothing to configure"))

        return cls(seed)

    @classmethod
    def restore(cls, config: bytes, seed: int, prior: Snapshot) -> "Pool":
        if prior.schema != STATE_SCHEMA:
            raise Err(Fault_UnsupportedSchema(prior.schema))

        pool = cls.open(config, seed)
        try:
            saved = json.loads(prior.body.decode())
            # Unrelated policies may use the same schema number.
            if saved["name"] != NAME:
                raise ValueError("another policy saved it")

            pool.draws = saved["draws"]
            if "state" in saved and hasattr(policy, "restore"):
                policy.restore(saved["state"])
        except Exception as error:
            raise Err(Fault_Invalid(f"cannot restore the snapshot: {error}")) from error
        return pool

    def save(self) -> Snapshot:
        saved = {"name": NAME, "draws": self.draws}
        if hasattr(policy, "save"):
            saved["state"] = policy.save()
        return Snapshot(schema=STATE_SCHEMA, applied=0, body=json.dumps(saved).encode())

    def wanted_inputs(self) -> wit.Inputs:
        return wit.Inputs(**vars(getattr(policy, "inputs", Inputs())))

    def set_entry_labels(self, labels: list[tuple[str, str]]) -> None:
        self.entry_labels = dict(labels)

    def put(self, endpoints: list[wit.Endpoint]) -> None:
        self.ordered = None

        for record in endpoints:
            endpoint = Endpoint(
                slot=record.slot,
                id=record.id,
                name=record.name,
                weight=record.weight,
                capacity=record.capacity,
                local=record.local,
                labels=dict(record.labels),
                node_labels=dict(record.node_labels),
            )
            set_load(endpoint, record.load)
            if record.metrics is not None:
                endpoint.metrics = dict(record.metrics.values)
                endpoint.stale = record.metrics.stale

            self.by_slot[record.slot] = endpoint

    def update(self, loads: list[tuple[int, wit.Load]]) -> None:
        for slot, load in loads:
            set_load(self.by_slot[slot], load)

    def remove(self, slots: list[int]) -> None:
        self.ordered = None

        for slot in slots:
            self.by_slot.pop(slot, None)

    def pick(self, record: wit.Work) -> wit.Decision:
        work = Work(
            kind=record.kind.name.lower(),
            key=record.key,
            cost=record.cost,
            size=record.size,
            priority=record.priority,
            attempt=record.attempt,
            prefix=record.prefix,
            now_ms=record.now_ms,
            labels=dict(record.labels),
            headers=dict(record.headers),
            attributes=dict(record.attributes),
            entry_labels=self.entry_labels,
        )

        if self.ordered is None:
            self.ordered = sorted(self.by_slot.values(), key=attrgetter("id", "slot"))

        self.set_skipped(record.skip, True)
        decision = pick(policy, work, self.ordered, self.draw, may_skip=bool(record.skip))
        self.set_skipped(record.skip, False)

        return to_wit(decision)

    def observe(self, ended: list[wit.Observation]) -> None:
        if not hasattr(policy, "observe"):
            return

        for record in ended:
            if endpoint := self.by_slot.get(record.slot):
                observation = Observation(
                    outcome=record.outcome.name.lower(),
                    latency_us=record.latency_us,
                    duration_us=record.duration_us,
                    status=record.status,
                    retry_after_ms=record.retry_after_ms,
                )
                policy.observe(endpoint, observation)

    def set_skipped(self, slots: list[int], is_skipped: bool) -> None:
        for slot in slots:
            # An endpoint that the work has tried may have left the pool.
            if endpoint := self.by_slot.get(slot):
                endpoint.is_skipped = is_skipped

    def draw(self, count: int) -> int:
        self.draws += 1
        return split_mix(self.seed + self.draws) % count
