/** Decides when a graceful cancel interrupts a handler. */

import { parse } from "../json.js";
import type { JournalEntry } from "../records.js";
import { fromInline, hasText, type Inline, type Stored } from "../values.js";
import { CancelledError } from "./api.js";
import { note } from "./history.js";
import { CANCEL, INTERRUPTED, type Journal } from "./journal.js";
import { ABORTED, DOUBT, LAST_WAIT } from "./notes.js";
import type { Operation, Wait } from "./operation.js";

export class Cancellation {
  hasInterrupted = false;
  /** Until then, running steps delay the interruption. */
  stepsDeadline = 0;
  /** That of an earlier attempt's interruption. */
  recordedSeq?: number;
  #request?: JournalEntry;
  #checked = performance.now();
  // The entry at which the handler was interrupted, in this or an earlier attempt.
  #place?: string;
  // A stored journal may record the interruption of one branch, at `#place` and nowhere else.
  #isSingle = false;
  #inDoubt: string[] = [];
  // For each aborted step, its events as a JSON array.
  #aborted?: Map<string, Uint8Array>;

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

    // At a Stop, which may follow a cancel, the grace period is extended while a step runs.
    if (hasText(request?.value, "stop")) this.stepsDeadline = Infinity;

    const recorded = this.journal.entry(INTERRUPTED, "step");
    if (recorded && this.#place === undefined) {
      const text = Buffer.from(fromInline(recorded.value as Inline)).toString();
      this.#place = String(JSON.parse(text));
      this.recordedSeq = recorded.seq;
      this.#isSingle = !text.endsWith("\n");
    }
  }

  /** Whether the handler may begin nothing until it has been interrupted. */
  get isPending(): boolean {
    return this.#request !== undefined && !this.hasInterrupted && !this.#isSingle;
  }

  get isRequested(): boolean {
    return this.#request !== undefined;
  }

  /** Whether the request is a session's Stop, after which no failure is retried. */
  get isStop(): boolean {
    return hasText(this.#request?.value, "stop");
  }

  /** The `seq` of the request, which an interruption counts as in the order of delivery. */
  get seq(): number {
    return this.#request?.seq ?? 0;
  }

  /** Whether an outcome came too late to be delivered before the interruption. */
  isLate({ kind, entry }: Operation): boolean {
    const limit = kind === "step" ? this.recordedSeq : this.#request?.seq;
    return this.isPending && (entry?.seq ?? 0) > (limit ?? Infinity);
  }

  /** Whether a stored journal has the interruption of this wait alone, which this attempt replays. */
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

  /** Call this before `interrupt`. If it returns a promise, await that, and call it again. */
  loadAborted(): Promise<void> | undefined {
    if (this.#aborted) return undefined;
    const steps = this.#noted(ABORTED);
    if (steps.length === 0) return undefined;

    const payloads = steps.map((step) => this.journal.entries.get(ABORTED + step)?.value as Stored);
    return this.journal.values(payloads).then((values) => {
      this.#aborted = new Map(steps.map((step, index) => [step, values[index] as Uint8Array]));
    });
  }

  /** Notes that these waits are being interrupted. A replay takes `inDoubt` from the notes. */
  interrupt(waits: readonly Wait[], inDoubt: readonly string[], lastWait?: string): void {
    this.hasInterrupted = true;
    const isReplay = this.#place !== undefined;
    const doubted = new Set([...this.#noted(DOUBT), ...(isReplay ? [] : inDoubt)]);
    this.#inDoubt = [...doubted].sort(byCodePoints);
    if (isReplay) return;

    for (const step of this.#inDoubt) this.journal.add(note(DOUBT + step, true));
    if (lastWait !== undefined) this.journal.add(note(LAST_WAIT + lastWait, true));

    const operations = waits.flatMap((wait) => wait.operations);
    const unmet = operations.find((one) => one.state !== "settled" || this.isLate(one));
    this.#place = (unmet ?? operations[0])?.name ?? "";
    // The newline says that every branch was interrupted.
    const data = Buffer.from(`${JSON.stringify(this.#place)}\n`);
    this.journal.add({ name: INTERRUPTED, kind: "step", data });
  }

  /** The error for a branch that was waiting for these operations. */
  error(operations: readonly Operation[] = [], place = this.#place): CancelledError {
    const events = operations.flatMap(({ name }) => {
      const recorded = this.#aborted?.get(name);
      return recorded ? (parse(recorded) as unknown[]) : [];
    });
    const inDoubt = [...this.#inDoubt];
    return new CancelledError(`the task was cancelled at "${place}"`, { events, inDoubt });
  }

  /** The steps that have a note with this prefix. */
  #noted(prefix: string): string[] {
    const notes = [...this.journal.entries.keys()].filter((name) => name.startsWith(prefix));
    return notes.map((name) => name.slice(prefix.length));
  }
}

/** The order of the other client libraries. */
function byCodePoints(one: string, other: string): number {
  return Buffer.compare(Buffer.from(one), Buffer.from(other));
}
