/** Tracks the steps that may have had their effect although they have no result. */

import { type Operation, recordedFailures } from "./operation.js";

export class Doubt {
  // Until the handler gets a result of this attempt, an earlier one may have got just as far.
  #isRetracing: boolean;

  constructor(isReplay: boolean) {
    this.#isRetracing = isReplay;
  }

  /** The handler has asked for a step that the journal lacks. */
  onMissing(step: Operation): void {
    if (this.#isRetracing || step.tries > 0) step.mayHaveRun = true;
  }

  onDelivered(operations: readonly Operation[]): void {
    // An earlier attempt may have got a failure too, without recording it.
    if (operations.some(({ mayHaveRun, error }) => mayHaveRun && !error)) this.#isRetracing = false;
  }

  /** The names of the steps and children in doubt. `isLate` tells an end after the cancel. */
  among(operations: Iterable<Operation>, isLate: (child: Operation) => boolean): string[] {
    const isOpenChild = (it: Operation) =>
      it.kind === "child" && it.state !== "new" && (it.state !== "settled" || isLate(it));
    const isInDoubt = ({ mayHaveRun, entry, error }: Operation) =>
      mayHaveRun && !entry && !(error && recordedFailures.has(error));
    return [...operations].filter((it) => isInDoubt(it) || isOpenChild(it)).map(({ name }) => name);
  }
}
