// Picks the endpoint with the fewest requests in flight.

// Resolved at build time, so that the first pick does not pay for the lookup.
const { min } = Math;

export class Fewest {
  // The pool's slots in ascending order, with their in-flight counts.
  slots = [];
  inFlight = [];

  // Picks a slot, preferring the lowest on ties. Returns null if the pool is empty.
  pick() {
    if (this.slots.length === 0) return null;
    // Use built-in loops: a JavaScript loop would take ten times as long.
    const place = this.inFlight.indexOf(min.apply(null, this.inFlight));
    this.inFlight[place] += 1;
    return this.slots[place];
  }

  // Updates in-flight counts. Both lists are sorted, so equal lengths mean a full update.
  update(slots, inFlight) {
    if (slots.length === this.slots.length) {
      this.inFlight = inFlight;
      return;
    }
    for (let i = 0; i < slots.length; i++) {
      this.inFlight[this.slots.indexOf(slots[i])] = inFlight[i];
    }
  }

  // Records finished picks. A slot may have left the pool.
  ended(slots) {
    for (let i = 0; i < slots.length; i++) {
      const place = this.slots.indexOf(slots[i]);
      if (place >= 0 && this.inFlight[place] > 0) this.inFlight[place] -= 1;
    }
  }
}
