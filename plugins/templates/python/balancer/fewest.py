"""Picks the endpoint with the fewest requests in flight."""


class Fewest:
    def __init__(self) -> None:
        # In-flight count of each slot, in ascending slot order.
        self.in_flight: dict[int, int] = {}

    def pick(self) -> int | None:
        """Picks a slot, preferring the lowest on ties. Returns None if the pool is empty."""
        if not self.in_flight:
            return None
        slot = min(self.in_flight, key=lambda slot: self.in_flight[slot])
        self.in_flight[slot] += 1
        return slot

    def ended(self, slot: int) -> None:
        """Records a finished pick. The slot may have left the pool."""
        if self.in_flight.get(slot, 0) > 0:
            self.in_flight[slot] -= 1
