/** A promise that tells when the handler first looks at it. */

/** `await` calls the `then` of a subclass, whereas it bypasses that of a plain promise. */
export class OutcomePromise<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;

  #isObserved = false;
  #isRejectionIgnored = false;
  #onObserved?: () => void;
  /** Called for each `await`, in the asynchronous context of the branch that waits. */
  onAwait?: () => void;

  /** Like `Promise.withResolvers`, which Node.js 18 lacks. */
  static create<T>() {
    let resolve!: (value: T) => void;
    let reject!: (error: unknown) => void;
    const promise = new OutcomePromise<T>((onValue, onError) => {
      resolve = onValue;
      reject = onError;
    });
    return { promise, resolve, reject };
  }

  /** Whether the handler has awaited the promise, or given it a callback. */
  get isObserved(): boolean {
    return this.#isObserved;
  }

  get isRejectionIgnored(): boolean {
    return this.#isRejectionIgnored;
  }

  whenObserved(callback: () => void): void {
    this.#onObserved = callback;
  }

  /** Keeps a rejection from counting as unhandled, without observing the promise. */
  ignoreRejection(): void {
    this.#isRejectionIgnored = true;
    void super.then(undefined, () => undefined);
  }

  override then<A = T, B = never>(
    onFulfilled?: ((value: T) => A | PromiseLike<A>) | null,
    onRejected?: ((reason: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.onAwait?.();
    if (!this.#isObserved) {
      this.#isObserved = true;
      this.#onObserved?.();
    }
    return super.then(onFulfilled, onRejected);
  }
}
