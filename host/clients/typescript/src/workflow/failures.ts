/** Records the failures that a handler has dealt with. The next attempt repeats any other. */

import { endsRun } from "../permanence.js";
import type { Journal } from "./journal.js";
import { type Operation, recordedFailures } from "./operation.js";

export class Failures {
  // The failures that the handler has got, and may yet throw.
  readonly #raised = new Set<Operation>();

  constructor(private readonly journal: Journal) {}

  /** A step whose failure the handler has got, and has not gone on from. */
  get raisedStep(): Operation | undefined {
    return [...this.#raised].find(({ plan }) => plan);
  }

  onDelivered(operations: readonly Operation[]): void {
    for (const operation of operations) {
      if (operation.error) operation.isFailureDelivered = true;
      if (operation.failure) this.#raised.add(operation);
    }
  }

  /** A step that has failed for good must not run again, even if the handler has yet to ask. */
  onSetAside(operations: readonly Operation[]): void {
    for (const operation of operations) {
      if (operation.failure && endsRun(operation.error?.cause)) this.#raised.add(operation);
    }
  }

  /** A handler that goes on has caught its failures, so later attempts must get them too. */
  keep(): void {
    for (const operation of this.#raised) {
      if (operation.mark) this.journal.add(operation.mark);
      if (operation.failure) this.journal.add(operation.failure);
      if (operation.error) recordedFailures.add(operation.error);
      operation.failure = undefined;
    }
    this.#raised.clear();
  }
}
