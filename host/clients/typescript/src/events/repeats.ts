/** Decides which of a replay's events from outside steps earlier attempts have already stored. */

import { hashOf, type NotedEvent } from "./notes.js";
import type { Emitted } from "./publisher.js";

export interface Repeats {
  /** The number of events that wait for `release`. */
  readonly undecided: number;
  /** Takes the next event. Returns those that have turned out to be new, in order. */
  offer(event: Emitted): Emitted[];
  /** Decides on the events that wait for the rest of their place, and returns the new ones. */
  release(): Emitted[];
}

/** The same code emits the same number of events, although their content may hold the time. */
export class RepeatsByCount implements Repeats {
  readonly undecided = 0;

  constructor(private left: number) {}

  offer(event: Emitted): Emitted[] {
    if (this.left === 0) return [event];
    this.left--;
    return [];
  }

  release(): Emitted[] {
    return [];
  }
}

/** The stored events of one place that the replay has not repeated. */
class Unused {
  readonly #counts = new Map<string, number>();
  total = 0;
  /** The events that count as stored ones with other content. */
  readonly standIns: Emitted[] = [];

  /** The number of stored events without a stand-in. It is negative if one is too many. */
  get size(): number {
    return this.total - this.standIns.length;
  }

  add(hash: string): void {
    this.#counts.set(hash, (this.#counts.get(hash) ?? 0) + 1);
    this.total++;
  }

  /** Returns whether an event had this hash. */
  take(hash: string): boolean {
    const count = this.#counts.get(hash);
    if (count === undefined) return false;

    if (count === 1) this.#counts.delete(hash);
    else this.#counts.set(hash, count - 1);
    this.total--;
    return true;
  }

  /** Returns whether any event was left for this one to stand for. */
  takeAny(standIn: Emitted): boolean {
    if (this.size === 0) return false;
    this.standIns.push(standIn);
    return true;
  }
}

/** Another version may emit more or fewer events, so each place is matched by itself. */
export class RepeatsByPlace implements Repeats {
  readonly #unused = new Map<number, Unused>();
  // The events of the current place that have no stored event's hash.
  #unmatched: Emitted[] = [];

  constructor(noted: readonly NotedEvent[]) {
    for (const { place, hash } of noted) {
      const unused = this.#unused.get(place) ?? new Unused();
      unused.add(hash);
      this.#unused.set(place, unused);
    }
  }

  get undecided(): number {
    return this.#unmatched.length;
  }

  offer(event: Emitted): Emitted[] {
    const unused = this.#unused.get(event.place);
    if (!unused?.take(hashOf(event))) this.#unmatched.push(event);
    // A write or a step forced an early decision, and the stored event has come after all.
    else if (unused.size < 0) this.#unmatched.unshift(...unused.standIns.splice(-1));

    return unused?.total ? [] : this.release();
  }

  release(): Emitted[] {
    const unmatched = this.#unmatched;
    this.#unmatched = [];
    // An event that takes the position of an unused one counts as that with other content.
    return unmatched.filter((event) => !this.#unused.get(event.place)?.takeAny(event));
  }
}
