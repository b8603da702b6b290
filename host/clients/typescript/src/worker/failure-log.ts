/** Logs what handlers and steps throw, without repeating it for ten minutes of retries. */

import { summaryOf } from "../summary.js";
import { CancelledError, StepFailedError } from "../workflow/api.js";
import { failureOf } from "./failure.js";

// A failure that repeats is logged again after this time, without its stack.
const REPEAT_MS = 60_000;
// Beyond this number, the failures that were logged longest ago count as new again.
const REMEMBERED_MAX = 10_000;

export class FailureLog {
  // The time at which each failure was last logged, with the oldest first.
  readonly #logged = new Map<string, number>();

  constructor(private readonly warn: (message: string) => void) {}

  onStepFailed(task: string, step: string, thrown: unknown): void {
    this.#log(`the step "${step}" of task ${task}`, thrown, true);
  }

  onJobFailed(id: string, thrown: unknown): void {
    // A handler ends a cancelled run by throwing this again.
    if (thrown instanceof CancelledError) return;

    this.#log(`job ${id}`, thrown, !(thrown instanceof StepFailedError && this.#has(id, thrown)));
  }

  /** Whether the stack of this failure's cause is in the log already. */
  #has(task: string, { step, cause }: StepFailedError): boolean {
    return this.#logged.has(keyOf(`the step "${step}" of task ${task}`, cause));
  }

  #log(subject: string, thrown: unknown, needsStack: boolean): void {
    const key = keyOf(subject, thrown);
    const last = this.#logged.get(key);
    const now = performance.now();
    if (last !== undefined && now - last < REPEAT_MS) return;

    this.#logged.delete(key);
    this.#logged.set(key, now);
    for (const oldest of this.#logged.keys()) {
      if (this.#logged.size <= REMEMBERED_MAX) break;
      this.#logged.delete(oldest);
    }

    if (last !== undefined) return this.warn(`${subject} still fails: ${summaryOf(thrown)}`);
    this.warn(`${subject} failed: ${needsStack ? failureOf(thrown).details : summaryOf(thrown)}`);
  }
}

/** A message may hold a time or a request's id, so its words with a digit make no other failure. */
function keyOf(subject: string, thrown: unknown): string {
  return `${subject}\0${summaryOf(thrown, 256).replace(/[\w-]*\d[\w-]*/g, "0")}`;
}
