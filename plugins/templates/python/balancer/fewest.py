"""Fewest in flight: each pick goes to the endpoint that has the least to do."""


class Fewest:
    def __init__(self) -> None:
        # How much each slot of the pool has in flight, the lowest slot first.
        self.in_flight: dict[int, int] = {}

    def pick(self) -> int | None:
        """The lowest of equals; none where there are no slots."""
        if not self.in_flight:
            return None
        slot = min(self.in_flight, key=lambda slot: self.in_flight[slot])
        self.in_flight[slot] += 1
        return slot

    def ended(self, slot: int) -> None:
        """A pick of this slot has ended. The slot may have left the pool since."""
        if self.in_flight.get(slot, 0) > 0:
            self.in_flight[slot] -= 1
