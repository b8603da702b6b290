/** Holds new work back, warns, or stops the attempt, if a handler has left its journal's path. */

import type { JournalEntry } from "../records.js";
import { summaryOf } from "../summary.js";
import { History } from "./history.js";
import type { HeldLease } from "./host.js";
import type { Journal } from "./journal.js";
import type { NativeEvents } from "./native-events.js";

// The time that a branch which is busy outside a step gets to ask for a recorded entry, before that
// counts as a divergence. A wrong verdict costs more if it stops the task.
const DOUBT_MS = 100;
export const DOUBT_STRICT_MS = 1_000;

/** A checked replay has reached the end of the journal without diverging. */
export class Replayed extends Error {
  constructor(readonly entries: readonly JournalEntry[]) {
    super();
  }
}

interface Listener {
  /** Returns whether the handler was active within this time. If so, the check is repeated. */
  holdsFor(ms: number): boolean;
  stop(error: unknown): void;
  warn(message: string): void;
}

/** `next` is always the first entry that the handler has asked for and the journal lacks. */
export class DivergenceCheck {
  #history?: History;
  #hasChecked = false;

  constructor(
    private readonly journal: Journal,
    private readonly lease: HeldLease,
    private readonly native: NativeEvents,
    private readonly listener: Listener,
  ) {}

  /** What earlier attempts have recorded. A replay must load the journal before it reads this. */
  get history(): History {
    return (this.#history ??= new History(this.lease.task, this.journal.entries));
  }

  /** Returns whether a quiet handler may begin `next`, or without one, suspend. */
  mayBegin(next: string | undefined): boolean {
    const { history, listener } = this;
    const holdMs = history.timerHoldMs;
    if (holdMs !== undefined && listener.holdsFor(holdMs)) return false;
    if (!this.#passesMarks(next)) return false;

    if (this.lease.isCheck) {
      const mayGoOn = history.hasSkipped(true) && listener.holdsFor(DOUBT_STRICT_MS);
      if (!mayGoOn) this.endCheck(next);
      return false;
    }

    if (next === undefined || this.#hasChecked) return true;
    if (!history.hasSkipped(this.#countsWaits)) return true;
    const doubtMs = this.lease.isStrict ? DOUBT_STRICT_MS : DOUBT_MS;
    return !listener.holdsFor(doubtMs) && this.#passesSkipped(next);
  }

  /**
   * A handler that is behind its journal may not have reached the code that compensates.
   * `recordedSeq` is that of an earlier attempt's interruption.
   */
  mayInterrupt(recordedSeq: number | undefined): boolean {
    if (!this.lease.isStrict) return true;
    const divergence = this.history.divergence("meet its cancel", this.#countsWaits, recordedSeq);
    if (!divergence) return true;

    const delayMs = this.history.timerHoldMs ?? DOUBT_STRICT_MS;
    if (!this.listener.holdsFor(delayMs)) this.listener.stop(divergence);
    return false;
  }

  /** Returns whether a handler that has ended may still begin `next`, or without one, succeed. */
  mayEnd(next: string | undefined): boolean {
    return this.#passesMarks(next) && this.#passesSkipped(next);
  }

  /** Stops a checked replay, which can go no further, or has thrown. */
  endCheck(next: string | undefined, failure?: { error: unknown }): void {
    const thrown = failure && summaryOf(failure.error);
    const entries = [...this.journal.entries.values()];
    this.listener.stop(this.history.verdict(next, thrown) ?? new Replayed(entries));
  }

  get #countsWaits(): boolean {
    return this.lease.isStrict === true && this.history.canCheckWaits;
  }

  #passesMarks(next: string | undefined): boolean {
    const { history } = this;
    if (next === undefined || history.timerHoldMs === undefined) return true;

    // Work that also follows events outside the journal may only have changed its order.
    if (this.native.hasBegunWork) history.forgetMarks();
    else this.listener.stop(history.missedTimer(next));
    return this.native.hasBegunWork;
  }

  #passesSkipped(next: string | undefined): boolean {
    if (this.#hasChecked) return true;
    this.#hasChecked = true;

    const action = next === undefined ? "end" : `begin "${next}"`;
    const divergence = this.history.divergence(action, this.#countsWaits);
    if (!divergence) return true;
    if (this.lease.isStrict) {
      this.listener.stop(divergence);
      return false;
    }

    const warning = this.history.warning(divergence);
    if (warning) {
      this.listener.warn(`task ${this.lease.task}: ${divergence.message}`);
      this.journal.add(warning);
    }
    return true;
  }
}
