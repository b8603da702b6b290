/** The waits of one attempt. Suspends the task when the handler does nothing else. */

import type { JournalEntry } from "../records.js";
import type { Journal, Suspension } from "./journal.js";

// The API's limit on the names of a suspension, and their share of a write.
const NAMES_MAX = 10_000;
const NAME_BYTES_MAX = 400 << 10;
// While a step keeps the task from suspending, the waits are checked this often.
const POLL_MS = 1_000;

interface Wait {
  pending: Set<string>;
  needsAll: boolean;
  resolve(): void;
  reject(error: unknown): void;
}

export class Waits {
  readonly #waits = new Set<Wait>();
  readonly #byName = new Map<string, Wait[]>();
  readonly #activities = new Set<Promise<unknown>>();
  #isScheduled = false;
  #poll?: NodeJS.Timeout;
  #isClosed = false;

  constructor(
    private readonly journal: Journal,
    private readonly onSuspended: () => void,
  ) {}

  /** Keeps the task from suspending until `activity` has settled. */
  during<T>(activity: Promise<T>): Promise<T> {
    this.#activities.add(activity);
    return activity.finally(() => {
      this.#activities.delete(activity);
      this.#schedule();
    });
  }

  /** Resolves when all or one of these entries have settled, or a graceful cancel arrives. */
  park(names: string[], needsAll: boolean): Promise<void> {
    return new Promise((resolve, reject) => {
      const wait = { pending: new Set(names), needsAll, resolve, reject };
      this.#waits.add(wait);
      for (const name of wait.pending) {
        if (!this.#byName.get(name)?.push(wait)) this.#byName.set(name, [wait]);
      }
      this.#schedule();
    });
  }

  /** Wakes the waits that a changed entry meets. */
  notify({ name, kind, settled }: JournalEntry): void {
    if (settled === undefined) return;
    for (const wait of (kind === "cancel" ? this.#waits : this.#byName.get(name)) ?? []) {
      wait.pending.delete(name);
      if (kind !== "cancel" && wait.needsAll && wait.pending.size > 0) continue;
      this.#waits.delete(wait);
      wait.resolve();
    }
    this.#byName.delete(name);
  }

  rejectAll(error: unknown): void {
    for (const wait of this.#waits) wait.reject(error);
    this.#waits.clear();
  }

  /** Suspends no more, and resolves once the running activities have settled. */
  async close(): Promise<void> {
    this.#isClosed = true;
    clearTimeout(this.#poll);
    await Promise.allSettled(this.#activities);
  }

  /** Every branch of the handler that can proceed does so before the event loop's next turn. */
  #schedule(): void {
    if (this.#waits.size === 0 || this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(() => this.#review());
  }

  #review(): void {
    this.#isScheduled = false;
    const { isSuspended, isSuspending, holdsSteps } = this.journal;
    if (this.#isClosed || this.#waits.size === 0 || isSuspended || isSuspending) return;
    if (this.#activities.size === 0) this.#request(this.#suspend());
    else if (holdsSteps) this.#request(this.journal.flush());
    else this.#poll ??= setTimeout(() => this.#pollNow(), POLL_MS);
  }

  #pollNow(): void {
    this.#poll = undefined;
    if (!this.#isClosed && this.#waits.size > 0) this.#request(this.journal.poll());
  }

  #request(request: Promise<void>): void {
    this.during(request).catch((error: unknown) => this.rejectAll(error));
  }

  async #suspend(): Promise<void> {
    await this.journal.suspend(this.#suspension());
    if (this.journal.isSuspended) this.onSuspended();
  }

  /** The union of the waits. If that is too large, each contributes a part. */
  #suspension(): Suspension {
    const on = new Set<string>();
    let [need, bytes, left] = [Infinity, 0, this.#waits.size];
    // A wait for any entry is only exact with all its names, so these get the space first.
    const waits = [...this.#waits].sort((a, b) => Number(a.needsAll) - Number(b.needsAll));
    for (const { pending, needsAll } of waits) {
      const shares = needsAll ? left : 1;
      const namesMax = on.size + (NAMES_MAX - on.size) / shares;
      const bytesMax = bytes + (NAME_BYTES_MAX - bytes) / shares;
      let taken = 0;
      for (const name of pending) {
        if (on.size >= namesMax || bytes >= bytesMax) break;
        if (!on.has(name)) bytes += Buffer.byteLength(JSON.stringify(name)) + 1;
        on.add(name);
        taken++;
      }
      need = Math.min(need, needsAll ? Math.max(taken, 1) : 1);
      left--;
    }
    return { on: [...on], need };
  }
}
