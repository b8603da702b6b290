/** Suspends a task that only waits, or else keeps its journal up to date for the waits. */

import type { Failures } from "./failures.js";
import type { Journal } from "./journal.js";
import { awaitedName, Stay, union } from "./suspension.js";
import type { Waits } from "./waits.js";

// While a step keeps the task from suspending, the waits are checked this often.
const POLL_MS = 1_000;

interface Listener {
  poke(): void;
  onSuspended(): void;
  onFailed(error: unknown): void;
}

export class Watcher {
  readonly #stay: Stay;
  #poll?: NodeJS.Timeout;

  constructor(
    private readonly journal: Journal,
    private readonly waits: Waits,
    private readonly failures: Failures,
    runTimeoutMs: number | undefined,
    private readonly listener: Listener,
  ) {
    this.#stay = new Stay(runTimeoutMs);
  }

  /** `blockedMs` is given if only the journal can make the handler go on, and says since when. */
  watch(blockedMs: number | undefined): void {
    const { journal, waits } = this;
    if (!waits.some(({ pending }) => [...pending].some(awaitedName))) return;

    let pauseMs: number | undefined = POLL_MS;
    if (blockedMs !== undefined) {
      pauseMs = this.#stay.pauseMs(waits, journal.entries.size, blockedMs);
      this.cancelPoll();
    }

    if (pauseMs === undefined) this.#request(this.#suspend());
    else if (journal.holdsSteps) this.#request(journal.flush());
    else this.#poll ??= setTimeout(() => this.#pollNow(), pauseMs);
  }

  cancelPoll(): void {
    clearTimeout(this.#poll);
    this.#poll = undefined;
  }

  async #suspend(): Promise<void> {
    this.failures.beforeSuspension();
    await this.journal.suspend(union(this.waits));
    if (this.journal.isSuspended) this.listener.onSuspended();
  }

  #pollNow(): void {
    this.#poll = undefined;
    this.#request(this.journal.poll());
  }

  #request(request: Promise<void>): void {
    request.then(
      () => this.listener.poke(),
      (error: unknown) => this.listener.onFailed(error),
    );
  }
}
