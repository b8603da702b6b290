"""Counts side effects, each of which must happen exactly once."""

from .verdict import Verdict


class Effects:
    def __init__(self, verdict: Verdict) -> None:
        self._verdict = verdict
        self._moments: dict[str, str] = {}
        self._expected: set[str] = set()

    def record(self, effect: str) -> None:
        self._verdict.log(f"effect: {effect}")
        if first := self._moments.get(effect):
            self._verdict.fail("effects", f"`{effect}` happened again, first {first}")
        else:
            self._moments[effect] = self._verdict.moment()

    def expect(self, effect: str) -> None:
        """Notes an effect of a request that has succeeded."""
        self._expected.add(effect)

    def verify(self) -> None:
        for effect in sorted(self._expected - self._moments.keys()):
            self._verdict.fail("effects", f"`{effect}` never happened")

        # A request that failed, and is reported already, can have had any of its effects.
        if self._verdict.has_passed:
            for effect in sorted(self._moments.keys() - self._expected):
                moment = self._moments[effect]
                self._verdict.fail("effects", f"no request asked for `{effect}`, {moment}")
