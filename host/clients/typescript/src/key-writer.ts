/**
 * Makes key writes safe to repeat.
 *
 * A cluster keeps each idempotency key for minutes, which limits the sustained rate of writes. So once
 * a node offers it, writes are numbered instead, and each lets the cluster forget those that have ended.
 */

import { randomBytes } from "node:crypto";
import type { IncomingHttpHeaders } from "node:http";

import { hasKind } from "./problems.js";
import type { Request, Transport } from "./transport.js";

// The API's limit on the distance between a write and the oldest one in flight.
const WINDOW = 4_096;
// A process that has been idle this long may be one of several clones of a VM snapshot.
const IDLE_MS = 60_000;

class Sequence {
  readonly #client = randomBytes(16).toString("hex");
  // In ascending order.
  readonly #inFlight = new Set<number>();
  #next = 1;

  get #oldest(): number {
    return this.#inFlight.values().next().value ?? this.#next;
  }

  get isFull(): boolean {
    return this.#next - this.#oldest >= WINDOW;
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
  async send<T>(write: Request, { needsKey = false } = {}): Promise<T> {
    if (Math.abs(Date.now() - this.#lastStart) >= IDLE_MS) this.#sequence = undefined;
    if (this.#sequence?.isFull) this.#sequence = new Sequence();
    this.#lastStart = Date.now();

    const query = this.http.scope(write.query);
    if (!this.#sequence || needsKey) {
      const onHeaders = (headers: IncomingHttpHeaders) => {
        if (headers["quorate-sequence"] === "1") this.#sequence ??= new Sequence();
      };
      return this.http.json({ ...write, query, once: true, onHeaders });
    }

    try {
      return await this.#sequence.number((sequence) =>
        this.http.json<T>({ ...write, query: { ...query, sequence } }),
      );
    } catch (error) {
      // An earlier try may have been applied, so only later writes go back to keys.
      if (hasKind(error, "invalid")) this.#sequence = undefined;
      throw error;
    }
  }
}
