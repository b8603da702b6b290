/** Decides how long a worker's tasks wait for space in a full queue, outbox, cap or disk. */

import { hasKind } from "../problems.js";
import { sleep } from "../time.js";
import { NoSpace } from "./deferrals.js";

// A refusal that ends within this time is cheaper to wait out than a replay.
const WAIT_IN_SLOT_MS = 1_000;
const RETRY_PAUSE_MS = 200;
const DELAY_MS_MAX = 5_000;
// A limit that has refused no task for this long is taken to have space again.
const FORGET_MS = 2 * DELAY_MS_MAX;

/** Converts a refusal for lack of space into `NoSpace`, which `persist` does not retry. */
export function throwIfNoSpace(error: unknown): never {
  const isFull = hasKind(error, "busy") || hasKind(error, "full");
  throw isFull ? new NoSpace(0, error.message) : error;
}

export class BackPressure {
  // The lasting refusals by their reason, with the least recent first. Each expires.
  readonly #refusals = new Map<string, { since: number; last: number }>();
  /** The journals that are being written. */
  readonly writers = new Set<{ hasWaitingResult: boolean }>();

  /** Whether the result of any step waits until the cluster has space. */
  get hasWaitingResult(): boolean {
    return [...this.writers].some((writer) => writer.hasWaitingResult);
  }

  /** Repeats `write` while its `NoSpace` is recent, and then throws that with a growing delay. */
  async briefly<T>(signal: AbortSignal, write: () => Promise<T>): Promise<T> {
    for (let first: number | undefined; ;) {
      try {
        return await write();
      } catch (error) {
        if (!(error instanceof NoSpace)) throw error;
        first ??= performance.now();
        this.#throwIfLasting(error.reason, first);
      }
      await sleep(RETRY_PAUSE_MS, signal);
    }
  }

  #throwIfLasting(reason: string, first: number): void {
    const now = performance.now();
    for (const [oldest, { last }] of this.#refusals) {
      if (now - last < FORGET_MS) break;
      this.#refusals.delete(oldest);
    }

    // If each task waited that long by itself, many of them would still keep every slot busy.
    const since = this.#refusals.get(reason)?.since ?? first;
    if (now - since < WAIT_IN_SLOT_MS) return;

    this.#refusals.delete(reason);
    this.#refusals.set(reason, { since, last: now });
    const delayMs = Math.min((now - since) / 2, DELAY_MS_MAX) * (0.5 + Math.random() / 2);
    throw new NoSpace(delayMs, reason);
  }
}
