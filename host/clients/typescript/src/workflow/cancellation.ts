/** Decides when a graceful cancel interrupts a handler. */

import type { JournalEntry } from "../records.js";
import { fromInline, type Inline } from "../values.js";
import { CancelledError } from "./api.js";
import { CANCEL, INTERRUPTED, type Journal } from "./journal.js";
import type { Operation, Wait } from "./operation.js";

export class Cancellation {
  hasInterrupted = false;
  /** Until then, running steps delay the interruption. */
  stepsDeadline = 0;
  #request?: JournalEntry;
  #checked = performance.now();
  // The entry at which the handler was interrupted, in this or an earlier attempt.
  #place?: string;
  #recordedSeq?: number;
  // Earlier releases interrupted one branch, at `#place` and nowhere else.
  #isSingle = false;

  constructor(private readonly journal: Journal) {}

  /** Call this after each change of the journal. */
  refresh(): void {
    const now = performance.now();
    const request = this.journal.entry(CANCEL, "cancel");
    if (request && !this.#request) {
      this.#request = request;
      const halfMs = ((request.due ?? request.created) - request.created) / 2_000;
      // This machine's clock may be wrong, but the cancel came after the previous read.
      const ageMs = Math.max(Date.now() - request.created / 1_000, 0);
      this.stepsDeadline = now - Math.min(ageMs, now - this.#checked) + halfMs;
    }
    this.#checked = now;

    const recorded = this.journal.entry(INTERRUPTED, "step");
    if (recorded && this.#place === undefined) {
      const text = Buffer.from(fromInline(recorded.value as Inline)).toString();
      this.#place = String(JSON.parse(text));
      this.#recordedSeq = recorded.seq;
      this.#isSingle = !text.endsWith("\n");
    }
  }

  /** Whether the handler may begin nothing until it has been interrupted. */
  get isPending(): boolean {
    return this.#request !== undefined && !this.hasInterrupted && !this.#isSingle;
  }

  /** Whether an outcome came too late to be delivered before the interruption. */
  isLate({ kind, entry }: Operation): boolean {
    const limit = kind === "step" ? this.#recordedSeq : this.#request?.seq;
    return this.isPending && (entry?.seq ?? 0) > (limit ?? Infinity);
  }

  /** Whether a worker of an earlier release interrupted this wait, which this attempt repeats. */
  interruptsAlone(wait: Wait): boolean {
    const isDue = this.#request && this.#isSingle && !this.hasInterrupted;
    if (!isDue || !wait.operations.some(({ name }) => name === this.#place)) return false;
    this.hasInterrupted = true;
    return true;
  }

  hasReachedPlace(waits: readonly Wait[]): boolean {
    const isAtPlace = (wait: Wait) => wait.operations.some(({ name }) => name === this.#place);
    return this.#place === undefined || waits.some(isAtPlace);
  }

  /** Notes that these waits are being interrupted. */
  interrupt(waits: readonly Wait[]): void {
    this.hasInterrupted = true;
    if (this.#place !== undefined) return;

    const operations = waits.flatMap((wait) => wait.operations);
    const unmet = operations.find((one) => one.state !== "settled" || this.isLate(one));
    this.#place = (unmet ?? operations[0])?.name ?? "";
    // The newline says that every branch was interrupted. Older workers ignore it.
    const data = Buffer.from(`${JSON.stringify(this.#place)}\n`);
    this.journal.add({ name: INTERRUPTED, kind: "step", data });
  }

  error(place = this.#place): CancelledError {
    return new CancelledError(`the task was cancelled at "${place}"`);
  }
}
