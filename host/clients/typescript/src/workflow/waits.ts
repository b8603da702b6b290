/** The waits of a handler's branches, and the promises that the core's answers settle. */

import { bytesOf, type Delivery, type Interrupted } from "../core/messages.js";
import type { HeldLock } from "../held.js";
import { parse } from "../json.js";
import type { Attempt } from "../worker/attempt.js";
import { CancelledError } from "./api.js";
import type { Operation } from "./operation.js";
import { OutcomePromise } from "./outcome-promise.js";
import type { Tries } from "./tries.js";

/**
 * - `all`: every outcome, of which any failure is thrown.
 * - `settled`: every outcome, with the failures as values.
 * - `first`: the earliest outcome.
 * - `forgotten`: like `settled`, for what a handler that has returned has not awaited.
 */
export type Need = "all" | "settled" | "first" | "forgotten";

/** One branch's wait for its operations. */
export class Wait {
  readonly promise: OutcomePromise<unknown>;
  /** The number under which the core has the wait, while it does. */
  request?: number;
  /** The locks that the branch is under, which are released if it never goes on. */
  locks: readonly HeldLock[] = [];
  readonly #resolve: (value: unknown) => void;
  readonly #reject: (error: unknown) => void;

  /** `convert` makes the promise's value of the operations that have met the wait. */
  constructor(
    readonly operations: readonly Operation[],
    readonly need: Need,
    private readonly convert: (met: readonly Operation[]) => unknown,
  ) {
    const { promise, resolve, reject } = OutcomePromise.create<unknown>();
    this.promise = promise;
    this.#resolve = resolve;
    this.#reject = reject;
  }

  get takesFailures(): boolean {
    return this.need === "settled" || this.need === "forgotten";
  }

  resolve(met: readonly Operation[]): void {
    this.promise.onAwait = undefined;
    try {
      this.#resolve(this.convert(met));
    } catch (error) {
      this.#reject(error);
    }
  }

  reject(error: unknown): void {
    this.promise.onAwait = undefined;
    // Every wait is interrupted, also one that the handler has stopped caring about.
    if (error instanceof CancelledError) this.promise.ignoreRejection();
    this.#reject(error);
  }
}

export class Waits {
  readonly #open = new Map<number, Wait>();
  // The waits whose failures are kept back until the handler looks at their promises.
  readonly #unobserved = new Map<Wait, readonly Operation[]>();
  // Whether the handler's own branches get no further outcome, and whether nothing does.
  #hasReturned = false;
  #isFrozen = false;

  constructor(
    private readonly attempt: Attempt,
    private readonly tries: Tries,
  ) {}

  get size(): number {
    return this.#open.size;
  }

  /** Whether the handler's branches can still begin anything, or get an outcome. */
  get serveHandler(): boolean {
    return !this.#isFrozen && !this.#hasReturned;
  }

  [Symbol.iterator](): Iterator<Wait> {
    return this.#open.values();
  }

  add(wait: Wait): void {
    const { port, locks } = this.attempt;
    const isOwn = wait.need === "forgotten";
    wait.locks = isOwn ? [] : locks.held();

    // Once the attempt is over, no outcome reaches the handler, so no `catch` can act on it.
    if (isOwn ? this.#isFrozen : !this.serveHandler) return this.#abandon([wait]);
    if (port.cancel) return wait.reject(port.cancel.reason);

    for (const operation of wait.operations) {
      // One is enough, and a loop may pass the same operation to any number of races.
      if (!operation.isAwaited) operation.promises.push(wait.promise);
    }
    wait.request = this.#send(wait, wait.locks[0]);
    this.#open.set(wait.request, wait);
    if (!isOwn) wait.promise.onAwait = () => this.#checkLocks(wait);
  }

  #send({ operations, need }: Wait, lock: HeldLock | undefined): number {
    const { port } = this.attempt;
    const request = port.nextRequest();
    const ids = operations.map(({ id }) => id);

    const is_race = need === "first" || undefined;
    port.send({ wait: { request, operations: ids, is_race, lock: lock?.name } });
    port.onReaction();
    return request;
  }

  /** The branch that awaits a promise may be under a lock that its creator was not. */
  #checkLocks(wait: Wait): void {
    const added = this.attempt.locks.held().filter((lock) => !wait.locks.includes(lock));
    if (added.length === 0) return;

    wait.locks = [...wait.locks, ...added];
    if (!this.serveHandler) this.#abandon([wait]);
    else if (wait.request) this.attempt.port.send({ withdraw: this.#send(wait, added[0]) });
  }

  /** Takes a wait back until the handler looks at its promise. */
  setAside(wait: Wait): void {
    if (wait.promise.isObserved || !wait.request) return;
    this.#withdraw(wait);
    wait.promise.whenObserved(() => this.add(wait));
  }

  #withdraw(wait: Wait): void {
    this.attempt.port.send({ withdraw: wait.request as number });
    this.attempt.port.onReaction();
    this.#take(wait.request as number);
  }

  #take(request: number): Wait | undefined {
    const wait = this.#open.get(request);
    this.#open.delete(request);
    if (wait) wait.request = undefined;
    return wait;
  }

  /** `operations` has all of the attempt's, by their number. */
  onOutcomes(
    request: number,
    deliveries: readonly Delivery[],
    data: Uint8Array,
    operations: readonly Operation[],
  ): void {
    const met: Operation[] = [];
    for (const delivery of deliveries) {
      const operation = operations[delivery.operation] as Operation;
      operation.take(delivery, data);
      met.push(operation);
    }
    const failed = met.filter(({ error }) => error);

    const wait = this.#take(request);
    const isServed = wait && !this.#isFrozen && (wait.need === "forgotten" || !this.#hasReturned);
    if (!isServed) return this.#hide(failed);

    if (failed.length > 0 && this.#isUnobserved(wait, failed)) {
      this.#hide(failed);
      this.#unobserved.set(wait, failed);
      return wait.promise.whenObserved(() => this.#unobserved.delete(wait) && this.add(wait));
    }

    for (const operation of failed) operation.isFailureDelivered = true;
    wait.resolve(met);
  }

  /**
   * A handler may start a step, and await it only after other steps. Rejecting its promise meanwhile
   * would be an unhandled rejection, and the next step would record the failure as dealt with.
   */
  #isUnobserved(wait: Wait, failed: readonly Operation[]): boolean {
    if (wait.takesFailures || wait.promise.isObserved) return false;

    // A failure that waits for the rest of an awaited list is recorded at a suspension. If the list
    // is going to throw it, a handler that pauses would then never get past it by itself.
    const mayPause = this.attempt.registered.onFailure !== "fail";
    const records = (other: Wait) =>
      other.promise.isObserved &&
      (other.takesFailures || !mayPause) &&
      other.operations.some((operation) => failed.includes(operation));
    return ![...this].some(records);
  }

  #hide(failed: readonly Operation[]): void {
    for (const { id, isFailureDelivered } of failed) {
      if (!isFailureDelivered) this.attempt.port.send({ set_aside: id });
    }
  }

  /** The failure, if any, that the handler has never asked about. */
  forgottenFailure(): Error | undefined {
    for (const [{ promise }, failed] of this.#unobserved) {
      const unseen = failed.find(({ isFailureDelivered }) => !isFailureDelivered);
      if (unseen && !promise.isRejectionIgnored) return unseen.error;
    }
    return undefined;
  }

  /** Returns the wait and its error, if a branch has got that. */
  onInterrupted(news: Interrupted, data: Uint8Array): [Wait, CancelledError] | undefined {
    const wait = this.#take(news.request);
    if (!wait || this.#isFrozen || (this.#hasReturned && wait.need !== "forgotten")) return undefined;

    const events = news.events && (parse(bytesOf(data, news.events)) as unknown[]);
    const error = new CancelledError(news.message, { events, inDoubt: news.in_doubt });
    wait.reject(error);
    return [wait, error];
  }

  /** The lease has ended. */
  rejectAll(reason: unknown): void {
    if (!this.serveHandler) this.#abandon([...this]);

    for (const wait of [...this]) {
      this.#take(wait.request as number);
      const isServed = () => (wait.need === "forgotten" ? !this.#isFrozen : this.serveHandler);
      // A `finally` block must not clean up under a step that is still running.
      this.tries.afterEnd(wait.operations, () => {
        if (isServed()) wait.reject(reason);
        else this.#abandon([wait]);
      });
    }
  }

  /**
   * Leaves the branches of a handler that has returned waiting for ever. Returns their steps and
   * sends, which still begin.
   */
  onReturned(): Operation[] {
    const waits = [...this];
    const isKept = ({ kind }: Operation) => kind === "step" || kind === "send";
    const kept = new Set(waits.flatMap(({ operations }) => operations.filter(isKept)));
    this.#hasReturned = true;
    this.#abandon(waits);

    for (const wait of waits) {
      if (wait.operations.length === 1 && wait.operations.every(isKept)) continue;
      this.#withdraw(wait);
      for (const operation of wait.operations.filter(isKept)) this.#keep(operation);
    }
    return [...kept];
  }

  /** Keeps an operation wanted, without any branch that gets its outcome. */
  #keep(operation: Operation): void {
    const wait = new Wait([operation], "all", () => undefined);
    wait.request = this.#send(wait, undefined);
    this.#open.set(wait.request, wait);
  }

  /** Leaves the handler waiting for ever, so that no `catch` block acts on the attempt's end. */
  freeze(): void {
    if (this.#isFrozen) return;
    this.#isFrozen = true;
    this.#abandon([...this]);
  }

  /** Releases the locks of branches that will wait for ever. A running step may rely on them. */
  #abandon(waits: readonly Wait[]): void {
    const locks = waits.flatMap((wait) => wait.locks);
    if (locks.length > 0) this.tries.afterEnd(undefined, () => locks.forEach((it) => it.abandon()));
  }
}
