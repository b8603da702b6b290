/** Keeps an attempt's events for the writes that store them, except those that a replay repeats. */

import { PermanentError } from "../errors.js";
import { stringifyForTask } from "../json.js";
import type { Link } from "../worker/link.js";
import type { HeldLease } from "../workflow/journal.js";
import { type Emitted, OVERHEAD_BYTES, Publisher, REQUEST_BYTES_MAX, sizeOf } from "./publisher.js";

// The API's limits on an event, on those of a step, and on those of an attempt.
const EVENT_BYTES_MAX = 64 << 10;
const STEP_BYTES_MAX = 1 << 20;
const SEQ_MAX = 999_990;

/** The events of one try of a step. */
export class StepEvents {
  readonly list: Emitted[] = [];
  bytes = 0;
  /** Whether the try has ended. Its function may still run, for example after a timeout. */
  isOver = false;
}

export class Emitter {
  readonly #publisher: Publisher;
  // The unstored events from outside steps, in order. `onBacklog` has them stored.
  readonly #outside: Emitted[] = [];
  #outsideBytes = 0;
  // The events from outside steps that earlier attempts stored, and this one has yet to repeat.
  #repeats?: number;
  // The events that wait for that number, and the request for it.
  readonly #held = new Set<Emitted>();
  #counting?: Promise<void>;
  // The number of events from outside steps since a step last began a try.
  #sinceLastTry = 0;
  #isSealed = false;
  #isClosed = false;

  constructor(
    link: Link,
    private readonly lease: HeldLease,
    signal: AbortSignal,
    private readonly onBacklog: () => void,
  ) {
    this.#publisher = new Publisher(link, lease, signal);
    if (lease.attempt === 1) this.#repeats = 0;
  }

  /** The number of events that must be stored before the task suspends or completes. */
  get due(): number {
    return this.#outside.length + this.#held.size;
  }

  /** Whether the events from outside steps need a write of their own. */
  get hasBacklog(): boolean {
    return this.#outsideBytes > REQUEST_BYTES_MAX;
  }

  emit(value: unknown, step?: StepEvents): void {
    if (this.#isClosed || (step ? step.isOver : this.#isSealed)) return;
    const event = this.#checked(value, step);
    if (this.lease.isCheck) return;

    if (step) {
      step.list.push(event);
      step.bytes += event.bytes;
    } else {
      this.#sinceLastTry++;
    }

    // A step's event is never a repeat, but it must not overtake one that may be.
    if (this.#repeats !== undefined || (step && this.#held.size === 0)) return this.#number(event);
    this.#held.add(event);
    if (this.#counting) return;
    this.#counting = this.#countRepeats();
    // `numbered` reports the error.
    this.#counting.catch(() => undefined);
  }

  beginTry(): StepEvents {
    this.#sinceLastTry = 0;
    return new StepEvents();
  }

  /**
   * Takes no further event from outside a step. Only the first call counts.
   *
   * The last events before a failure may report it. If the write of a step that still runs stored
   * them, the next attempt would skip as many of its own.
   */
  seal({ hasFailed }: { hasFailed: boolean }): void {
    if (this.#isSealed || this.#isClosed) return;
    this.#isSealed = true;
    if (!hasFailed || this.#sinceLastTry === 0) return;

    // The events from outside steps are either all held or all numbered.
    const held = [...this.#held].filter(({ isInStep }) => !isInStep);
    for (const event of held.slice(-this.#sinceLastTry)) this.#held.delete(event);
    this.#outsideBytes -= sizeOf(this.#outside.splice(-this.#sinceLastTry));
  }

  /** Withdraws the events of a try that has failed. */
  drop(step: StepEvents): void {
    step.isOver = true;
    const numbered = step.list.filter((event) => !this.#held.delete(event));
    if (numbered.length > 0) this.#publisher.drop(numbered);
  }

  /** Resolves once every event so far has its `seq`, or has turned out to be a repeat. */
  async numbered(): Promise<void> {
    await this.#counting;
  }

  /** The oldest unstored events from outside steps before a `seq`, as many as a request takes. */
  outside(before = Infinity): Emitted[] {
    const events: Emitted[] = [];
    let bytes = 0;
    for (const event of this.#outside) {
      if (event.seq >= before || bytes > REQUEST_BYTES_MAX) break;
      events.push(event);
      bytes += event.bytes;
    }
    return events;
  }

  onStored(events: readonly Emitted[]): void {
    const count = events.filter(({ isInStep }) => !isInStep).length;
    this.#outsideBytes -= sizeOf(this.#outside.splice(0, count));
    this.#publisher.forget(events);
  }

  /** Stops publishing, and ignores further events. The earlier ones can still be stored. */
  close(): void {
    this.#isClosed = true;
    this.#publisher.close();
  }

  #checked(value: unknown, step?: StepEvents): Emitted {
    const json = stringifyForTask("an event", value);
    const size = Buffer.byteLength(json);
    const bytes = size + OVERHEAD_BYTES;

    if (size > EVENT_BYTES_MAX) {
      throw new PermanentError(`an event has ${size} bytes; the limit is 64 KiB`);
    }
    if (step && step.bytes + bytes > STEP_BYTES_MAX) {
      throw new PermanentError("the events of one step exceed 1 MiB; split the step");
    }
    if (this.#publisher.last + this.#held.size >= SEQ_MAX) {
      throw new PermanentError(`an attempt can emit at most ${SEQ_MAX} events`);
    }
    return { seq: 0, json, bytes, isInStep: step !== undefined };
  }

  async #countRepeats(): Promise<void> {
    this.#repeats = await this.#publisher.storedOutsideSteps();
    for (const event of this.#held) this.#number(event);
    this.#held.clear();
  }

  #number(event: Emitted): void {
    if (event.isInStep) return this.#publisher.add(event);
    if (this.#repeats) return void this.#repeats--;

    const hadBacklog = this.hasBacklog;
    this.#publisher.add(event);
    this.#outside.push(event);
    this.#outsideBytes += event.bytes;
    if (this.hasBacklog && !hadBacklog) this.onBacklog();
  }
}
