"""Counts side effects, each of which must happen exactly once."""

from .verdict import Verdict


class Effects:
    def __init__(self, verdict: Verdict) -> None:
        self._verdict = verdict
        self._moments: dict[str, str] = {}
        self._expected: set[str] = set()
        self._forbidden: set[str] = set()

    def record(self, effect: str) -> None:
        self._verdict.log(f"effect: {effect}")
        if effect in self._forbidden:
            self._verdict.fail("effects", f"`{effect}` happened without an approval")

        if first := self._moments.get(effect):
            self._verdict.fail("effects", f"`{effect}` happened again, first {first}")
        else:
            self._moments[effect] = self._verdict.moment()

    def expect(self, effect: str) -> None:
        """Notes an effect of a request that has succeeded."""
        self._expected.add(effect)

    def forbid(self, effect: str) -> None:
        """Notes a payment that its user is not going to approve."""
        self._forbidden.add(effect)
        if moment := self._moments.get(effect):
            self._verdict.fail("effects", f"`{effect}` happened without an approval, {moment}")

    def has_happened(self, effect: str) -> bool:
        return effect in self._moments

    def verify(self) -> None:
        for effect in sorted(self._expected - self._moments.keys()):
            self._verdict.fail("effects", f"`{effect}` never happened")

        # A request that failed, and is reported already, can have had any of its effects.
        if self._verdict.has_passed:
            for effect in sorted(self._moments.keys() - self._expected):
                moment = self._moments[effect]
                self._verdict.fail("effects", f"no request asked for `{effect}`, {moment}")
