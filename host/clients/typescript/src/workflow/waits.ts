/** The waits of a handler's branches, and which of them is delivered next. */

import { MetWaits } from "./met.js";
import { compare, type Operation, type Wait } from "./operation.js";

export class Waits {
  // Each with its place among all waits of the attempt.
  readonly #numbers = new Map<Wait, number>();
  #count = 0;
  // The waits that have yet to be compared with their operations.
  #arrived: Wait[] = [];
  readonly #met = new MetWaits();

  get size(): number {
    return this.#numbers.size;
  }

  [Symbol.iterator](): Iterator<Wait> {
    return this.#numbers.keys();
  }

  some(matches: (wait: Wait) => boolean): boolean {
    for (const wait of this) if (matches(wait)) return true;
    return false;
  }

  add(wait: Wait): void {
    this.#numbers.set(wait, this.#count++);
    this.#arrived.push(wait);
    for (const operation of wait.operations) {
      operation.waits.add(wait);
      // One is enough, and a loop may pass the same operation to any number of races.
      if (!operation.isAwaited) operation.promises.push(wait.promise);
    }
  }

  /** Returns whether the wait was outstanding. */
  remove(wait: Wait): boolean {
    for (const operation of wait.operations) operation.waits.delete(wait);
    return this.#numbers.delete(wait);
  }

  /** The waits that were added since the last call. Pass each to `register` or `meet`. */
  takeArrived(): Wait[] {
    const arrived = this.#arrived.filter((wait) => this.#numbers.has(wait));
    this.#arrived = [];
    return arrived;
  }

  /** Notes which operations the wait lacks. It is met at once if it has enough. */
  register(wait: Wait): void {
    let earliest: Operation | undefined;
    for (const operation of wait.operations) {
      if (operation.state !== "settled") {
        wait.pending.add(operation);
      } else if (!earliest || compare(operation.position, earliest.position) < 0) {
        earliest = operation;
      }
    }

    if (!wait.needsAll && earliest) this.meet(wait, [earliest]);
    else if (wait.pending.size === 0) this.meet(wait, wait.operations);
  }

  onSettled(operation: Operation): void {
    for (const wait of operation.waits) {
      if (wait.met || !wait.pending.delete(operation)) continue;
      if (!wait.needsAll) this.meet(wait, [operation]);
      else if (wait.pending.size === 0) this.meet(wait, wait.operations);
    }
  }

  meet(wait: Wait, met: readonly Operation[]): void {
    this.#met.add(wait, met, this.#numbers.get(wait) ?? 0);
  }

  /** The met wait with the lowest position. One that has a late outcome is never delivered. */
  next(isLate: (operation: Operation) => boolean): Wait | undefined {
    for (let wait = this.#met.first; wait; wait = this.#met.first) {
      if (this.#numbers.has(wait) && !wait.met?.some(isLate)) return wait;
      this.#met.dropFirst();
    }
    return undefined;
  }
}
