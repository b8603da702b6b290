/** The waits that are met, in the order of their delivery. */

import { AT_ONCE, compare, type Operation, type Position, type Wait } from "./operation.js";

export class MetWaits {
  // Ascending from `#head`. Entries mostly settle in order, so most insertions are at the end.
  #sorted: { position: Position; number: number; wait: Wait }[] = [];
  #head = 0;

  /** `number` is the wait's place among all waits, which breaks ties. */
  add(wait: Wait, met: readonly Operation[], number: number): void {
    wait.met = met;
    let position = AT_ONCE;
    for (const operation of met) {
      if (compare(operation.position, position) > 0) position = operation.position;
    }

    let low = this.#head;
    for (let high = this.#sorted.length; low < high;) {
      const middle = (low + high) >>> 1;
      const other = this.#sorted[middle] ?? { position, number };
      if ((compare(other.position, position) || other.number - number) < 0) low = middle + 1;
      else high = middle;
    }
    this.#sorted.splice(low, 0, { position, number, wait });
  }

  get first(): Wait | undefined {
    return this.#sorted[this.#head]?.wait;
  }

  dropFirst(): void {
    if (++this.#head < this.#sorted.length) return;
    this.#sorted = [];
    this.#head = 0;
  }
}
