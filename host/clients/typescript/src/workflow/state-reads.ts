/**
 * Hides from a handler how long its reads of the state take, which differs between attempts.
 *
 * Reads are delivered in the order of their calls, each once the handler is quiet. The scheduler
 * does nothing while one is pending.
 */

export class StateReads {
  #pending = 0;
  #latest?: Promise<unknown>;

  constructor(private readonly onDelivered: () => void) {}

  get arePending(): boolean {
    return this.#pending > 0;
  }

  inOrder<T>(read: Promise<T>): Promise<T> {
    this.#pending++;
    const untilQuiet = () => new Promise((resolve) => setImmediate(resolve));
    this.#latest = Promise.allSettled([this.#latest, read]).then(untilQuiet);
    return this.#latest.then(() => {
      this.#pending--;
      this.onDelivered();
      return read;
    });
  }
}
