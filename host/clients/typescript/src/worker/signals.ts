/** SIGTERM and SIGINT. */

const SIGNALS = ["SIGTERM", "SIGINT"];
// One Ctrl-C arrives twice under `npm start`: from the terminal, and forwarded by npm.
const REPEAT_MS = 1_000;

/** Calls `stop` for each signal that is not a repeat of the one before. */
export class StopSignals {
  #received?: string;
  #receivedAt = -Infinity;
  #closed = false;

  constructor(private readonly stop: () => void) {
    for (const signal of SIGNALS) process.on(signal, this.#receive);
  }

  get received(): boolean {
    return this.#receivedAt > -Infinity;
  }

  /** Restores the default action, once a repeat can no longer arrive and kill the process. */
  close(): void {
    this.#closed = true;
    const remove = () => SIGNALS.forEach((signal) => process.off(signal, this.#receive));
    const left = this.#receivedAt + REPEAT_MS - performance.now();
    if (left > 0) setTimeout(remove, left).unref();
    else remove();
  }

  readonly #receive = (signal: string): void => {
    const isRepeat = signal === this.#received && performance.now() - this.#receivedAt < REPEAT_MS;
    if (this.#closed || isRepeat) return;

    this.#received = signal;
    this.#receivedAt = performance.now();
    this.stop();
  };
}
