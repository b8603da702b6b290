/** Holds a workflow's new steps back once its draining worker should hand it over. */

import type { JournalEntry } from "../records.js";
import type { HeldLease } from "./host.js";

export class Handover {
  #isDue = false;
  #hasAsked = false;
  #longestStepMs = 0;

  constructor(private readonly lease: HeldLease) {}

  get isDue(): boolean {
    return this.#isDue;
  }

  onChanged(entries: readonly JournalEntry[]): void {
    for (const { kind, created, settled = created } of entries) {
      if (kind === "step") this.#onStep((settled - created) / 1_000);
    }
  }

  /** Call this before starting steps. If it returns a promise, await that, and call it again. */
  beforeSteps(): Promise<void> | undefined {
    const asking = this.#hasAsked ? undefined : this.#ask();
    this.#hasAsked = asking !== undefined;
    return asking;
  }

  /** Updates `isDue` before a step's next try, which takes about this long with its pause. */
  async beforeRetry(ms: number): Promise<void> {
    this.#onStep(ms);
    await this.#ask();
  }

  #onStep(ms: number): void {
    this.#longestStepMs = Math.max(this.#longestStepMs, ms);
  }

  #ask(): Promise<void> | undefined {
    if (this.#isDue) return undefined;
    return this.lease.handsOver?.(this.#longestStepMs)?.then((isDue) => {
      this.#isDue ||= isDue;
    });
  }
}
