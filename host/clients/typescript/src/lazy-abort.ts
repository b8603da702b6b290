/**
 * An `AbortController` that is cheap if nothing asks for its signal.
 *
 * A real one creates the signal and an event when it aborts.
 */
export class LazyAbort {
  #controller?: AbortController;
  #aborted?: { reason: unknown };

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#aborted) this.#controller.abort(this.#aborted.reason);
    return this.#controller.signal;
  }

  abort(reason: unknown): void {
    this.#aborted ??= { reason };
    this.#controller?.abort(reason);
  }
}
