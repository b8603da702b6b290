/** Merges concurrent requests of one kind into batches. */

import { type QuorateError, TimedOutError } from "./errors.js";
import { copyOf, isTransient } from "./problems.js";
import type { Request } from "./transport.js";

// The API takes 1,024 items and 4 MiB, but nginx by default only 1 MiB. A full queue is sent at once.
export const BATCH_ITEMS_MAX = 1_024;
export const BATCH_BYTES_MAX = 900 << 10;
// The longest time for which a slow request holds back the queue.
const QUEUE_WAIT_MS = 50;

export interface Item {
  /** The item's JSON in a batch. */
  json: string;
}

/** An item's result or error, or `undefined` if the response has neither. */
export type Outcome<T> = { value: T } | { error: QuorateError } | undefined;

/** The outcome of a batch, or the permission to send a single request and then call `release`. */
type Decision<T> = Outcome<T> | { release(): void };

interface Entry<I, T> {
  item: I;
  deadline: number;
  settle(decision: Decision<T>): void;
  /** Called if the caller aborts after its batch was sent. */
  leave?(): void;
}

/**
 * Sends a request at once if none is in flight, and otherwise queues it for the next batch.
 *
 * A batch is tried once. Each caller that gets no final outcome from it sends its own request, with
 * the usual failover. Items must therefore be safe to repeat.
 */
export class Merger<I extends Item, T> {
  readonly #queue = new Set<Entry<I, T>>();
  #queuedBytes = 0;
  #timer?: NodeJS.Timeout;
  // The queue waits only for the latest request, so a stuck one delays it once.
  #inFlight?: symbol;

  constructor(
    private readonly timeoutMs: number,
    private readonly sendBatch: (items: I[], more: Partial<Request>) => Promise<Outcome<T>[]>,
  ) {}

  /** `sendSingle` runs in the caller's async context, and so keeps the caller's trace. */
  async send(
    makeItem: () => I,
    sendSingle: (more: Partial<Request>) => Promise<T>,
    signal?: AbortSignal,
  ): Promise<T> {
    signal?.throwIfAborted();
    if (!this.#inFlight) return sendSingle({ signal }).finally(this.#occupy());

    const deadline = performance.now() + this.timeoutMs;
    const decision = await this.#enqueue(makeItem(), deadline, signal);
    const timeoutMs = deadline - performance.now();
    if (decision && "value" in decision) return decision.value;
    if (decision && "release" in decision) {
      return sendSingle({ signal, timeoutMs }).finally(decision.release);
    }

    if (decision && (!decision.error.transient || timeoutMs <= 0)) throw decision.error;
    if (timeoutMs <= 0) throw new TimedOutError("no node accepted the request in time", "timeout");
    const uncertain = decision?.error.kind === "busy" ? undefined : decision?.error;
    return sendSingle({ signal, timeoutMs, uncertain });
  }

  /** Marks a request as in flight until the returned function is called. */
  #occupy(): () => void {
    const request = (this.#inFlight = Symbol());
    return () => {
      if (this.#inFlight !== request) return;
      this.#inFlight = undefined;
      this.#flush();
    };
  }

  #enqueue(item: I, deadline: number, signal?: AbortSignal): Promise<Decision<T>> {
    const bytes = Buffer.byteLength(item.json) + 1;
    if (this.#queuedBytes + bytes > BATCH_BYTES_MAX) this.#flush();
    return new Promise((resolve, reject) => {
      const abort = () => {
        if (this.#queue.delete(entry)) this.#queuedBytes -= bytes;
        if (this.#queue.size === 0) clearTimeout(this.#timer);
        entry.leave?.();
        reject(signal?.reason);
      };
      const settle = (decision: Decision<T>) => {
        signal?.removeEventListener("abort", abort);
        resolve(decision);
      };
      const entry: Entry<I, T> = { item, deadline, settle };
      signal?.addEventListener("abort", abort, { once: true });
      this.#queue.add(entry);
      this.#queuedBytes += bytes;
      if (this.#queue.size === BATCH_ITEMS_MAX) this.#flush();
      if (this.#queue.size !== 1) return;
      // The wait must leave most of a short timeout to the request.
      this.#timer = setTimeout(() => this.#flush(), Math.min(QUEUE_WAIT_MS, this.timeoutMs / 10));
    });
  }

  #flush(): void {
    clearTimeout(this.#timer);
    const entries = [...this.#queue];
    this.#queue.clear();
    this.#queuedBytes = 0;
    if (entries.length > 1) void this.#runBatch(entries).finally(this.#occupy());
    else entries[0]?.settle({ release: this.#occupy() });
  }

  async #runBatch(entries: Entry<I, T>[]): Promise<void> {
    const abandoned = new AbortController();
    let callers = entries.length;
    for (const entry of entries) entry.leave = () => --callers === 0 && abandoned.abort();
    // The deadlines differ by no more than the wait in the queue.
    const timeoutMs = Math.max(...entries.map(({ deadline }) => deadline)) - performance.now();
    const items = entries.map(({ item }) => item);
    const more = { timeoutMs, signal: abandoned.signal, singleAttempt: true, untraced: true };
    const outcomes = await this.sendBatch(items, more).catch((error: unknown) =>
      // A final refusal may be one item's fault, so no caller gets it as its own error.
      items.map(() => (isTransient(error) ? { error: copyOf(error) } : undefined)),
    );
    entries.forEach((entry, at) => entry.settle(outcomes[at]));
  }
}
