/**
 * An `AbortController` that is cheap to abort if nothing has asked for its signal.
 *
 * A real one then creates the signal, an event and an error with a stack trace.
 */
export class LazyAbort {
  #controller?: AbortController;
  #isAborted = false;

  get isAborted(): boolean {
    return this.#isAborted;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.#isAborted) this.#controller.abort();
    return this.#controller.signal;
  }

  abort(): void {
    this.#isAborted = true;
    this.#controller?.abort();
  }
}
