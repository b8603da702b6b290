/** Finds the wait to which the cluster moves a cancel, if the handler does not compensate. */

import type { Operation } from "./operation.js";

export class LastWait {
  // The latest outcome, if that was a signal or a sleep, and the number of operations by then.
  #wait?: { name: string; askedCount: number };

  onDelivered(met: readonly Operation[], askedCount: number): void {
    for (const operation of met) operation.wasDelivered = true;

    const [first] = met;
    if (met.length === 1 && (first?.kind === "signal" || first?.kind === "sleep")) {
      this.#wait = { name: first.name, askedCount };
    } else if (met.some(({ kind }) => kind !== "patch")) {
      this.#wait = undefined;
    }
  }

  /** The wait's name, if the handler has asked for further work, and none of that is recorded. */
  among(asked: Iterable<Operation>): string | undefined {
    if (!this.#wait) return undefined;

    const later = [...asked];
    const earlier = later.splice(0, this.#wait.askedCount);
    // Without the winner of a race, a replay would get the loser.
    if (!earlier.every(({ wasDelivered }) => wasDelivered)) return undefined;

    const isUnrecorded = ({ state }: Operation) => state === "new" || state === "backing-off";
    return later.length > 0 && later.every(isUnrecorded) ? this.#wait.name : undefined;
  }
}
