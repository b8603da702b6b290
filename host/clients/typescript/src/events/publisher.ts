/** Numbers an attempt's events, and shows them to readers until they are stored. */

import { STREAM_IDLE_MS, STREAM_PERIOD_MS, untilTick } from "../pacing.js";
import type { Engine } from "../workflow/engine.js";
import type { Drop, EventBatch, HeldLease, Published } from "../workflow/host.js";

// An event that is stored within this time, as before a wait or a return, is never published.
const BATCH_MS = 8;
// The pause before events are published again, because the leader has changed or is full.
const REPEAT_MS = 250;
// A new leader lacks the unstored events, and only a request reveals that.
const PROBE_MS = 1_500;
/** The events of one request. As JSON, they fit into nginx's default limit of 1 MiB. */
export const REQUEST_BYTES_MAX = 256 << 10;
/** The size that the API adds to each event. */
export const OVERHEAD_BYTES = 16;

export interface Emitted {
  /** 0 until the event is numbered. */
  seq: number;
  readonly json: string;
  readonly bytes: number;
  readonly isInStep: boolean;
  /** The highest `seq` among the outcomes that the handler had got when it emitted the event. */
  readonly place: number;
  /** Whether the handler has got an outcome, or begun a step, before its next event. */
  endsGroup?: boolean;
  /** Whether a write is about to store the event. */
  isWriting?: boolean;
}

export function encodeEvent({ seq, json, isInStep }: Emitted): object {
  return { seq, data: json, in_step: isInStep || undefined };
}

export function sizeOf(events: readonly Emitted[]): number {
  return events.reduce((sum, { bytes }) => sum + bytes, 0);
}

export class Publisher {
  // Both by `seq`, so the limit on an attempt's events bounds them.
  readonly #unstored = new Map<number, Emitted>();
  readonly #drops = new Map<number, Drop>();
  #last = 0;
  // The first `seq` of the next request.
  #next = 1;
  // A new event starts a batch only while `idle`. Otherwise a request is due or in flight.
  #state: "idle" | "busy" | "closed" = "idle";
  #timer?: NodeJS.Timeout;
  #streamedAt = -Infinity;

  constructor(
    private readonly engine: Engine,
    private readonly lease: HeldLease,
    private readonly signal: AbortSignal,
  ) {}

  /** The highest `seq` so far. */
  get last(): number {
    return this.#last;
  }

  add(event: Emitted): void {
    event.seq = ++this.#last;
    this.#unstored.set(event.seq, event);
    if (this.#state === "idle") this.#schedule("busy", this.#batchMs());
  }

  /** Withdraws numbered events, which are given in order. */
  drop(events: readonly Emitted[]): void {
    const ranges: Drop["ranges"] = [];
    for (const { seq } of events) {
      const range = ranges.at(-1);
      if (range?.[1] === seq - 1) range[1] = seq;
      else ranges.push([seq, seq]);
    }

    this.forget(events);
    const seq = ++this.#last;
    this.#drops.set(seq, { seq, ranges });
    if (this.#state === "idle") this.#schedule("busy", this.#batchMs());
  }

  forget(events: readonly Emitted[]): void {
    for (const { seq } of events) this.#unstored.delete(seq);
  }

  close(): void {
    this.#state = "closed";
    clearTimeout(this.#timer);
  }

  /** Asks how many events the task has stored from outside its steps. */
  async storedOutsideSteps(): Promise<number> {
    const action = `count the events of task ${this.lease.task}`;
    const published = await this.engine.persist(action, this.signal, () => this.#post({}));
    return published.stored_outside_steps;
  }

  #post(batch: EventBatch): Promise<Published> {
    return this.engine.host.publishEvents(this.lease, batch, this.signal);
  }

  /** A stream's later events share their requests with those of the worker's other tasks. */
  #batchMs(): number {
    const isStreaming = performance.now() < this.#streamedAt + STREAM_IDLE_MS;
    return isStreaming ? untilTick(STREAM_PERIOD_MS) : BATCH_MS;
  }

  #schedule(state: "idle" | "busy", ms: number): void {
    if (this.#state === "closed" || this.signal.aborted) return;

    this.#state = state;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => void this.#publish(), ms).unref();
  }

  async #publish(): Promise<void> {
    const isProbe = this.#state === "idle" && this.#unstored.size + this.#drops.size > 0;
    const { end, events, drops } = this.#batch();
    const hasAll = end > this.#last;
    this.#state = "busy";
    if (events.length > 0) this.#streamedAt = performance.now();

    let lacked = end;
    try {
      if (isProbe || events.length + drops.length > 0) {
        lacked = (await this.#post({ events, drops })).next;
      }
    } catch {
      // Readers still get the events once they are stored, and that write reports a refusal.
      return this.#schedule("busy", PROBE_MS);
    }

    // A gap may also be closed by a drop in a later batch, or by the write in flight.
    const isLost = hasAll && lacked < end && !this.#unstored.get(lacked)?.isWriting;
    this.#next = isLost ? lacked : end;
    if (isLost) this.#schedule("busy", REPEAT_MS);
    else if (end <= this.#last) this.#schedule("busy", hasAll ? this.#batchMs() : BATCH_MS);
    else this.#schedule("idle", untilTick(PROBE_MS));
  }

  #batch(): { end: number; events: object[]; drops: Drop[] } {
    const events: object[] = [];
    const drops: Drop[] = [];
    let end = this.#next;
    for (let bytes = 0; end <= this.#last && bytes < REQUEST_BYTES_MAX; end++) {
      const event = this.#unstored.get(end);
      const drop = this.#drops.get(end);
      if (drop) {
        drops.push(drop);
        bytes += OVERHEAD_BYTES * drop.ranges.length;
      } else if (event && !event.isWriting) {
        events.push(encodeEvent(event));
        bytes += event.bytes;
      }
    }
    return { end, events, drops };
  }
}
