/** Limits the handlers that run at once. A job is known here by its cancellation signal. */
export class Slots {
  readonly #holders = new Set<AbortSignal>();
  // In order of arrival. The runner stops polling when too many jobs wait.
  readonly #waiting = new Map<AbortSignal, () => void>();

  constructor(private readonly size: number) {}

  /**
   * The free slots, if a cancelled handler still holds one. The node counts that slot as free, so it
   * has to be told. Otherwise the node's own count is right.
   */
  get limit(): number | undefined {
    if (![...this.#holders].some((job) => job.aborted)) return undefined;
    return Math.max(this.size - this.#holders.size - this.#waiting.size, 0);
  }

  /** Returns false if no slot is free within `waitMs`. Throws if the job is cancelled first. */
  async acquire(job: AbortSignal, waitMs?: number): Promise<boolean> {
    job.throwIfAborted();
    if (this.#holders.size < this.size) return Boolean(this.#holders.add(job));
    await new Promise<void>((resolve) => {
      const wake = () => {
        clearTimeout(timer);
        job.removeEventListener("abort", wake);
        this.#waiting.delete(job);
        resolve();
      };
      const timer = waitMs === undefined ? undefined : setTimeout(wake, waitMs);
      job.addEventListener("abort", wake);
      this.#waiting.set(job, wake);
    });
    if (this.#holders.has(job)) return true;
    job.throwIfAborted();
    return false;
  }

  release(job: AbortSignal): void {
    if (!this.#holders.delete(job)) return;
    for (const [next, wake] of this.#waiting) {
      this.#holders.add(next);
      return wake();
    }
  }
}
