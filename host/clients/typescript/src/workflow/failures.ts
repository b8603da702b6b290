/** Records the failures that a handler has dealt with. The next attempt repeats any other. */

import { PermanentError } from "../errors.js";
import { endsRun } from "../permanence.js";
import { StepFailedError } from "./api.js";
import type { Addition, Journal } from "./journal.js";
import { FAILED, TRIED } from "./notes.js";
import { type Operation, recordedFailures } from "./operation.js";

/** Whether every further attempt would get this failure of a step from the journal. */
export function isRecorded(failure: StepFailedError): boolean {
  return recordedFailures.has(failure) || !("cause" in failure);
}

/** Whether an attempt that ends with this error is followed by another, without any command. */
export function isRetried(thrown: unknown): boolean {
  if (!(thrown instanceof StepFailedError)) return !(thrown instanceof PermanentError);
  return !(isRecorded(thrown) || thrown.cause instanceof PermanentError);
}

/** The note by which the cluster shows a step as failing, and remembers that it was tried. */
export function failureNoteOf({ name, failedTries }: Operation, error: string): Addition {
  const fields = { value: { text: error } };
  return { name: `${FAILED}${failedTries}/${name}`, kind: "step", fields };
}

export class Failures {
  // The failures that the handler has got, and may yet throw.
  readonly #raised = new Set<Operation>();
  // The steps that have failed in this attempt, whether or not the handler has seen that.
  readonly #unnoted = new Set<Operation>();

  constructor(private readonly journal: Journal) {}

  /** A step whose failure the handler has got, and has not gone on from. */
  get raisedStep(): Operation | undefined {
    return [...this.#raised].find(({ plan }) => plan);
  }

  onSettled(operation: Operation): void {
    if (operation.plan && operation.failure) this.#unnoted.add(operation);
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

  /** The note of this step's failure, unless the failure is recorded. */
  noteOf(operation: Operation | undefined): Addition[] {
    if (!operation?.failure || !(operation.error instanceof StepFailedError)) return [];
    return [failureNoteOf(operation, operation.error.reason)];
  }

  /** The notes without which the next attempt would not know that these steps were tried. */
  takeNotes(except?: Operation): Addition[] {
    const isDue = (it: Operation) => it !== except && !this.journal.entries.has(TRIED + it.name);
    const notes = [...this.#unnoted].filter(isDue).flatMap((it) => this.noteOf(it));
    this.#unnoted.clear();
    return notes;
  }

  /** The handler is interrupted, so a failing step would count against its compensation. */
  dropNotes(): void {
    this.#unnoted.clear();
  }

  /** Prepares the end of an attempt that has not failed. */
  beforeSuspension(): void {
    this.keep();
    for (const note of this.takeNotes()) this.journal.add(note);
  }
}
