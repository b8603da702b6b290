/**
 * Makes key writes safe to repeat.
 *
 * A cluster keeps each idempotency key for minutes, which limits the sustained rate of writes. So once
 * a node offers it, writes are numbered instead, and each lets the cluster forget those that have ended.
 */

import type { IncomingHttpHeaders } from "node:http";

import { hasKind } from "./problems.js";
import type { Request, Transport } from "./transport.js";
import { uniqueId } from "./unique.js";

// The API's limit on the distance between a write and the oldest one in flight.
const WINDOW = 4_096;
// A process that has been idle this long may be one of several clones of a VM snapshot.
const IDLE_MS = 60_000;
// The wall clock gains on the monotonic one when a snapshot is resumed.
const CLOCK_JUMP_MS = 250;

function clockOffset(): number {
  return Date.now() - performance.now();
}

class Sequence {
  readonly #client = uniqueId();
  readonly #pid = process.pid;
  readonly #clockOffset = clockOffset();
  // In ascending order.
  readonly #inFlight = new Set<number>();
  #next = 1;

  get #oldest(): number {
    return this.#inFlight.values().next().value ?? this.#next;
  }

  get isFull(): boolean {
    return this.#next - this.#oldest >= WINDOW;
  }

  get mayBeCloned(): boolean {
    return this.#pid !== process.pid || Math.abs(clockOffset() - this.#clockOffset) > CLOCK_JUMP_MS;
  }

  /** Calls `write` with the value of the parameter `sequence`. */
  async number<T>(write: (sequence: string) => Promise<T>): Promise<T> {
    const number = this.#next++;
    this.#inFlight.add(number);
    try {
      return await write(`${this.#client}.${number}.${this.#oldest}`);
    } finally {
      this.#inFlight.delete(number);
    }
  }
}

export class KeyWriter {
  #sequence?: Sequence;
  // By the wall clock, because the monotonic one stands still in a snapshot.
  #lastStart = 0;

  constructor(private readonly http: Transport) {}

  /** Sends a write in the client's namespace. Every retry has the same key or number. */
  async send<T>(write: Request, { needsKey = false, reads = false } = {}): Promise<T> {
    if (Math.abs(Date.now() - this.#lastStart) >= IDLE_MS) this.#sequence = undefined;
    if (this.#sequence?.isFull || this.#sequence?.mayBeCloned) this.#sequence = new Sequence();
    this.#lastStart = Date.now();

    const query = this.http.scope(write.query);
    if (!this.#sequence || needsKey) return this.#sendWithKey({ ...write, query });

    // A proxy's repeat of a write gets a conflict too, if the response was too large to be cached.
    let mayBeApplied = reads;
    const onUncertain = () => (mayBeApplied = true);
    try {
      return await this.#sequence.number((sequence) =>
        this.http.json<T>({ ...write, query: { ...query, sequence }, onUncertain }),
      );
    } catch (error) {
      // A clone of this process may have used the number. A false condition has another code.
      const mayBeTaken = hasKind(error, "conflict") && error.code === "conflict";
      if (mayBeTaken) this.#sequence = undefined;
      if (!mayBeTaken || mayBeApplied) throw error;
    }
    return this.#sendWithKey({ ...write, query });
  }

  #sendWithKey<T>(write: Request): Promise<T> {
    const onHeaders = (headers: IncomingHttpHeaders) => {
      if (headers["quorate-sequence"] === "1") this.#sequence ??= new Sequence();
    };
    return this.http.json({ ...write, once: true, onHeaders });
  }
}
