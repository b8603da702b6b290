/** Keeps an attempt's events for the writes that store them, except those that a replay repeats. */

import { stringifyForTask } from "../json.js";
import { libraryError } from "../permanence.js";
import type { JournalEntry } from "../records.js";
import type { Engine } from "../workflow/engine.js";
import type { HeldLease } from "../workflow/host.js";
import { encodeNotes, notedEvents } from "./notes.js";
import { type Emitted, OVERHEAD_BYTES, Publisher, REQUEST_BYTES_MAX, sizeOf } from "./publisher.js";
import { type Repeats, RepeatsByCount, RepeatsByPlace } from "./repeats.js";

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

interface JournalAccess {
  /** Has the events from outside steps stored, because they need a write of their own. */
  onBacklog(): void;
  entries(): Promise<Iterable<JournalEntry>>;
}

export class Emitter {
  readonly #publisher: Publisher;
  // The unstored events from outside steps, in order. `onBacklog` has them stored.
  readonly #outside: Emitted[] = [];
  #outsideBytes = 0;
  // The number of events from outside steps that this and earlier attempts have stored.
  #stored = 0;
  #place = 0;
  // Known once the events of earlier attempts have been counted.
  #repeats?: Repeats;
  // The events that wait for that, the last of them from outside a step, and the request.
  readonly #held = new Set<Emitted>();
  #lastHeld?: Emitted;
  #counting?: Promise<void>;
  // The number of events from outside steps since a step last began a try.
  #sinceLastTry = 0;
  #isSealed = false;
  // Whether the last events may report a failure that a resumed run does not repeat.
  #endsInFailure = false;
  #isClosed = false;

  constructor(
    engine: Engine,
    private readonly lease: HeldLease,
    signal: AbortSignal,
    private readonly journal: JournalAccess,
  ) {
    this.#publisher = new Publisher(engine, lease, signal);
    if (lease.attempt === 1) this.#repeats = new RepeatsByCount(0);
  }

  /** The number of events that must be stored before the task suspends or completes. */
  get due(): number {
    return this.#outside.length + this.#held.size + (this.#repeats?.undecided ?? 0);
  }

  /** Whether the events from outside steps need a write of their own. */
  get hasBacklog(): boolean {
    return this.#outsideBytes > REQUEST_BYTES_MAX;
  }

  emit(value: unknown, step?: StepEvents): void {
    if (this.#isClosed || (step ? step.isOver : this.#isSealed)) return;
    const event = this.#checked(value, step);
    if (this.lease.isCheck) return this.lease.onCheckedEvent?.(event.place);

    if (step) {
      step.list.push(event);
      step.bytes += event.bytes;
    } else {
      this.#sinceLastTry++;
    }

    // A step's event is never a repeat, but it must not overtake one that may be.
    if (this.#repeats !== undefined || (step && this.#held.size === 0)) return this.#number(event);
    this.#held.add(event);
    if (!step) this.#lastHeld = event;
    if (this.#counting) return;
    this.#counting = this.#countRepeats();
    // `numbered` reports the error.
    this.#counting.catch(() => undefined);
  }

  /** The handler is about to get an outcome that raises its place. */
  moveTo(place: number): void {
    this.#endGroup();
    this.#place = place;
  }

  beginTry(): StepEvents {
    this.#endGroup();
    this.#sinceLastTry = 0;
    return new StepEvents();
  }

  /**
   * Takes no further event from outside a step. Only the first call counts.
   *
   * The last events before a failure may report it. If they were stored, the next attempt would skip
   * as many of its own. So they are only kept if no attempt follows by itself.
   */
  seal(end: "no-failure" | "retried" | "last"): void {
    if (this.#isSealed || this.#isClosed) return;
    this.#isSealed = true;
    this.#endGroup();
    if (end === "no-failure" || this.#sinceLastTry === 0) return;

    this.#endsInFailure = end === "last";
    if (this.#endsInFailure) return;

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
    this.#endGroup();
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

  /** The notes for the write that stores these events, which `outside` has returned. */
  notesFor(events: readonly Emitted[]): Record<string, unknown>[] {
    // A note without a version makes every later replay match by place, and not by count.
    const version = this.#endsInFailure ? undefined : this.lease.version;
    return encodeNotes(events, this.#stored, version);
  }

  onStored(events: readonly Emitted[]): void {
    const count = events.filter(({ isInStep }) => !isInStep).length;
    this.#outsideBytes -= sizeOf(this.#outside.splice(0, count));
    this.#stored += count;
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
      throw libraryError(`an event has ${size} bytes; the limit is 64 KiB`);
    }
    if (step && step.bytes + bytes > STEP_BYTES_MAX) {
      throw libraryError("the events of one step exceed 1 MiB; split the step");
    }
    if (this.#publisher.last + this.#held.size >= SEQ_MAX) {
      throw libraryError(`an attempt can emit at most ${SEQ_MAX} events`);
    }
    return { seq: 0, json, bytes, isInStep: step !== undefined, place: this.#place };
  }

  async #countRepeats(): Promise<void> {
    const stored = await this.#publisher.storedOutsideSteps();
    const noted = stored > 0 ? notedEvents(await this.journal.entries(), stored) : undefined;
    const hasChanged = noted?.some(({ version }) => version !== this.lease.version);

    this.#stored = stored;
    this.#repeats = noted && hasChanged ? new RepeatsByPlace(noted) : new RepeatsByCount(stored);
    for (const event of this.#held) {
      this.#number(event);
      if (event.endsGroup) this.#endGroup();
    }
    this.#held.clear();
  }

  /** No later event may be matched together with the earlier ones. */
  #endGroup(): void {
    if (this.#repeats) this.#repeats.release().forEach((event) => this.#addOutside(event));
    else if (this.#lastHeld) this.#lastHeld.endsGroup = true;
  }

  #number(event: Emitted): void {
    if (event.isInStep) {
      this.#endGroup();
      this.#publisher.add(event);
    } else {
      this.#repeats?.offer(event).forEach((fresh) => this.#addOutside(fresh));
    }
  }

  #addOutside(event: Emitted): void {
    const hadBacklog = this.hasBacklog;
    this.#publisher.add(event);
    this.#outside.push(event);
    this.#outsideBytes += event.bytes;
    if (this.hasBacklog && !hadBacklog) this.journal.onBacklog();
  }
}
