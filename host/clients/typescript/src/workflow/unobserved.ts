/**
 * Keeps a failure from a promise that the handler has not looked at yet.
 *
 * A handler may start a step, and await it only after other steps. Rejecting its promise meanwhile
 * would be an unhandled rejection, and the next step would record the failure as dealt with.
 */

import type { Operation, Wait } from "./operation.js";

export class UnobservedFailures {
  readonly #waits = new Set<Wait>();

  constructor(private readonly mayPause: boolean) {}

  get size(): number {
    return this.#waits.size;
  }

  /** Returns whether the wait, which these operations have met, is set aside. */
  takes(wait: Wait, met: readonly Operation[]): boolean {
    const failed = met.filter(({ error }) => error);
    if (failed.length === 0 || wait.takesFailures || wait.promise.isObserved) return false;

    // A failure that waits for the rest of an awaited list is recorded at a suspension. If the list
    // is going to throw it, a handler that pauses would then never get past it by itself.
    const records = ({ promise, takesFailures }: Wait) =>
      promise.isObserved && (takesFailures || !this.mayPause);
    if (failed.some(({ waits }) => [...waits].some(records))) return false;

    this.#waits.add(wait);
    wait.promise.whenObserved(() => {
      if (this.#waits.delete(wait)) wait.repeat();
    });
    return true;
  }

  /** The failure, if any, that a handler which has returned has never asked about. */
  forgotten(): Error | undefined {
    for (const { promise, met = [] } of this.#waits) {
      if (promise.isRejectionIgnored) continue;
      const failed = met.find(({ error, isFailureDelivered }) => error && !isFailureDelivered);
      if (failed) return failed.error;
    }
    return undefined;
  }
}
