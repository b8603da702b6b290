const TICK_MS = 100;
// A shorter delay is ordinary scheduling.
const STALL_MS_MIN = 250;

/** Notices when the event loop was blocked, by how late a timer is. */
export class Stalls {
  #tickedAt = performance.now();
  #endedAt = -Infinity;
  readonly #timer = setInterval(() => this.check(), TICK_MS).unref();

  /** `report` gets the length of each stall, and returns whether it can have done harm. */
  constructor(private readonly report: (ms: number) => boolean) {}

  /** Reports a stall that has just ended, without waiting for the timer. */
  check(): void {
    const now = performance.now();
    const lateMs = now - this.#tickedAt - TICK_MS;
    this.#tickedAt = now;
    if (lateMs >= STALL_MS_MIN && this.report(lateMs)) this.#endedAt = now;
  }

  /** Whether a harmful stall has ended since this reading of `performance.now()`. */
  since(time: number): boolean {
    this.check();
    return this.#endedAt > time;
  }

  close(): void {
    clearInterval(this.#timer);
  }
}
