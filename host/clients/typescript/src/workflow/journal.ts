/** One attempt's copy of its task's journal, and the entries that it has yet to write. */

import { isDeepStrictEqual } from "node:util";

import { PermanentError, QuorateError } from "../errors.js";
import type { Emitter, StepEvents } from "../events/emitter.js";
import { type Emitted, encodeEvent, REQUEST_BYTES_MAX, sizeOf } from "../events/publisher.js";
import { libraryError } from "../permanence.js";
import { throwSizeLimitAsFinal } from "../persist.js";
import { describe, hasEnded, hasKind } from "../problems.js";
import type { EntryKind, JournalEntry } from "../records.js";
import { sleep } from "../time.js";
import type { Stored } from "../values.js";
import { throwIfNoSpace } from "./back-pressure.js";
import type { Cached } from "./cache.js";
import { NoSpace } from "./deferrals.js";
import type { Engine } from "./engine.js";
import type { HeldLease, Suspension, Written } from "./host.js";
import { RUNNING, SAVE } from "./notes.js";

// The API's limit on a write.
const BATCH_ENTRIES_MAX = 1_024;
// With one more entry and the names of a wait, a write fits into nginx's default limit of 1 MiB.
const BATCH_BYTES_MAX = 450 << 10;
// The blobs that one wait fetches at a time.
const FETCHES_MAX = 8;
// After this time without a refusal, the cluster counts as gone, so that a stop can end.
const SILENCE_MS_MAX = 60_000;

export const CANCEL = "$cancel";
export const INTERRUPTED = "$interrupted";
const REWOUND = "$rewound";

/** A new entry, or the mark that the handler has dealt with a child's failure. */
export interface Addition {
  name: string;
  kind: EntryKind | "handled";
  /** The entry's fields in the API, or for a child or a send those of its task. */
  fields?: object;
  detached?: boolean;
  /** Whether the entry sends a message. The journal stores that as a step. */
  isSend?: boolean;
  /** The events that are stored with a step's value. */
  events?: StepEvents;
  /** A step's value, a child's input or a message. */
  data?: Uint8Array;
  /** The journal's `seq` when the step began, or when the addition was made. */
  beganAfter?: number;
  /** Set if the node has refused a save, which leaves the journal usable. */
  refusal?: Error;
}

interface Listener {
  onChanged(entries: readonly JournalEntry[]): void;
  onFailed(error: unknown): void;
  hasExecutingStep(): boolean;
  /** Additions have been discarded for lack of space, so the attempt must end in this deferral. */
  onNoSpace(deferral: NoSpace): void;
}

interface Batch {
  entries: Record<string, unknown>[];
  handled: string[];
  events: Emitted[];
  after: number;
}

/** A wait creates its entry first, and the signal settles it later. */
export function isEarlySignal({ kind, value, created, settled }: JournalEntry): boolean {
  return kind === "signal" && value !== undefined && settled === created;
}

/** Sends one request at a time. After a request has failed for good, so does every later one. */
export class Journal {
  /** Whether the lease has ended in a suspension. */
  isSuspended = false;
  /** Whether a request to suspend is in flight. */
  isSuspending = false;
  isLoaded = false;
  /** The highest `seq` read. The copy has no gap below it. */
  seq = 0;
  readonly entries = new Map<string, JournalEntry>();
  // Unbounded like the handler's own loops, until the node refuses a journal that is too long.
  readonly #queue: Addition[] = [];
  // Positions among all additions: the last committed one, and the last that precedes new steps.
  #committed = 0;
  #barrier = 0;
  // Whether children and sends are left to the next attempt. All are, so that they keep their order.
  #skipsTasks = false;
  // The latest time at which a request has found no space since the last commit.
  #refusedAt = -Infinity;
  // Whether the attempt has failed, so that no write is worth a wait for space.
  #isLastWrite = false;
  #request?: Promise<void>;
  #failure?: { error: unknown };

  constructor(
    private readonly engine: Engine,
    private readonly lease: HeldLease,
    private readonly signal: AbortSignal,
    private readonly emitter: Emitter,
    private readonly listener: Listener,
  ) {}

  /** The stored entry of this name, which must be of this kind. */
  entry(name: string, kind: string): JournalEntry | undefined {
    const entry = this.entries.get(name);
    if (!entry || entry.kind === kind) return entry;
    // The cluster sets such a signal aside, so that no outside sender can break a run.
    if (isEarlySignal(entry)) return undefined;
    throw libraryError(
      `"${name}" is a ${entry.kind} in the task's journal, not a ${kind}; use another name`,
    );
  }

  /** Throws if the journal can no longer be written. */
  check(): void {
    this.signal.throwIfAborted();
    if (this.isSuspended) throw new Error("the task is suspended");
    if (this.#failure) throw this.#failure.error;
  }

  /** Buffers an addition, which is committed before the next step starts. */
  add(addition: Addition): void {
    const dated = addition.kind === "child" ? { ...addition, beganAfter: this.seq } : addition;
    this.#barrier = this.#committed + this.#queue.push(dated);
  }

  /** Whether a new step has to wait for `flush`. */
  get holdsSteps(): boolean {
    return this.#committed < this.#barrier || this.isSuspending;
  }

  /** Whether the result of a step waits until the cluster has space. */
  get hasWaitingResult(): boolean {
    return performance.now() - this.#refusedAt < SILENCE_MS_MAX && this.#queue.some(isStepOutcome);
  }

  /** Commits additions that no other step has to wait for. Those made together share a write. */
  async record(...additions: Addition[]): Promise<void> {
    const position = this.#committed + this.#queue.push(...additions);
    while (this.#committed < position) await this.#send(() => this.#write());
  }

  /** Tries to store the notes of a failed attempt, and its events from outside steps. */
  async storeLast(notes: readonly Addition[]): Promise<void> {
    this.#isLastWrite = true;
    for (const note of notes) this.add(note);
    // The attempt's own error says more than a failure to write.
    await this.storeAll().catch(() => undefined);
  }

  /** Calls `onCancelling` while the task is being cancelled, until the result is called. */
  watchForCancel(onCancelling: () => void): () => void {
    return this.engine.host.watchForCancel(this.lease, onCancelling);
  }

  /** Commits everything that was passed to `add`. */
  async flush(): Promise<void> {
    while (this.holdsSteps) await this.#send(() => this.#write());
    this.check();
  }

  /** Stores events from outside steps, until the rest fits into any other write. */
  async storeBacklog(): Promise<void> {
    while (this.emitter.hasBacklog) await this.#send(() => this.#write());
  }

  /** Stores what a suspension would, because the task is about to be deferred. */
  async storeAll(): Promise<void> {
    while (this.holdsSteps || this.emitter.due > 0) await this.#send(() => this.#write());
  }

  /** Reads the journal, unless this attempt has already. */
  async load(): Promise<void> {
    while (!this.isLoaded) await this.#send(() => this.#load());
  }

  /** Reads the latest changes, unless another request is about to. */
  poll(): Promise<void> {
    return this.#send(async () => this.#merge(await this.#changes(this.seq)));
  }

  /** Suspends, unless the wait is met or other requests come first. See `isSuspended`. */
  suspend(suspension: Suspension): Promise<void> {
    return this.#send(async () => {
      this.isSuspending = true;
      await this.#write(suspension).finally(() => (this.isSuspending = false));
    });
  }

  /** Fetches values, which may be blobs. Throws `BlobUnavailable` during an outage. */
  async values(payloads: readonly Stored[]): Promise<Uint8Array[]> {
    const fetch = (payload: Stored) =>
      this.#persist("fetch a value", () => this.engine.host.loadValue(payload));
    const values: Uint8Array[] = [];
    while (values.length < payloads.length) {
      const next = payloads.slice(values.length, values.length + FETCHES_MAX);
      values.push(...(await Promise.all(next.map(fetch))));
    }
    return values;
  }

  /** Joins the request in flight, or else starts `request`. */
  async #send(request: () => Promise<void>): Promise<void> {
    this.check();
    await (this.#request ??= request()
      .catch((error: unknown) => this.#fail(error))
      .finally(() => (this.#request = undefined)));
  }

  async #fail(error: unknown): Promise<never> {
    const isPermanent = error instanceof PermanentError;
    // The next attempt may get past a fault of the cluster.
    const mayPass = error instanceof QuorateError && (error.status ?? 0) >= 500;
    const message = `cannot write the journal: ${describe(error)}`;
    const options = { cause: error };
    const wrapped = mayPass ? new Error(message, options) : libraryError(message, options);
    this.#failure = { error: isPermanent ? error : wrapped };
    if (hasEnded(error) && !this.signal.aborted) {
      // A name of another kind is a conflict too. The lease's check tells that from a stale token.
      await this.#checkLease().catch(
        (refusal: unknown) => hasEnded(refusal) && this.lease.lose(refusal),
      );
    }
    this.signal.throwIfAborted();
    this.listener.onFailed(this.#failure.error);
    throw this.#failure.error;
  }

  #checkLease(): Promise<void> {
    return this.engine.host.checkLease(this.lease, this.signal);
  }

  #persist<T>(action: string, request: () => Promise<T>): Promise<T> {
    return this.engine.persist(`${action} of task ${this.lease.task}`, this.signal, request);
  }

  #merge(entries: readonly JournalEntry[]): void {
    for (const entry of entries) {
      this.entries.set(entry.name, entry);
      this.seq = Math.max(this.seq, entry.seq);
    }
    this.isLoaded = true;
    this.listener.onChanged(entries);
  }

  /** Reads all pages, so that the handler never sees a part of the changes. */
  async #changes(after: number): Promise<JournalEntry[]> {
    const { host } = this.engine;
    const entries: JournalEntry[] = [];
    for (let more = true; more;) {
      const read = () => host.readJournal(this.lease, entries.at(-1)?.seq ?? after, this.signal);
      const page = await this.#persist("read the journal", read);
      entries.push(...page.entries);
      more = page.more;
    }

    // Reads are not fenced. Without its lease, the handler could take a branch that the next
    // attempt does not take.
    if (entries.length > 0 && !this.lease.isCheck) {
      await this.#persist("renew the lease", () => this.#checkLease());
    }
    return entries;
  }

  /** Reads the entries that neither the lease nor this worker's cache has. */
  async #load(): Promise<void> {
    const cached = this.engine.journals.take(this.lease.task);
    const known = this.lease.journal ?? (cached && (await this.#refresh(cached)));
    this.#merge(known ?? (await this.#changes(0)));
  }

  /** Returns the journal, unless the cached copy has turned out to be invalid. */
  async #refresh({ anchor, entries }: Cached): Promise<JournalEntry[] | undefined> {
    let changes = await this.#changes(anchor.seq - 1);
    const changed = new Set(changes.map(({ name }) => name));
    // A restored backup may have an earlier journal, or another task with this id.
    if (changed.has(REWOUND) || !isDeepStrictEqual(changes[0], anchor)) return undefined;

    // A retry removes a child that failed meanwhile and cannot be retried, and leaves no trace.
    const kept = entries.filter(({ name }) => !changed.has(name));
    const children = kept.filter(({ kind, settled }) => kind === "child" && settled === undefined);
    const start = children.reduce((lowest, { seq }) => Math.min(lowest, seq), anchor.seq);
    if (start < anchor.seq) changes = await this.#changes(start - 1);
    return kept.filter(({ seq }) => seq < start).concat(changes);
  }

  /** May commit nothing if the cluster has no space, so each caller checks what is left. */
  async #write(suspension?: Suspension): Promise<void> {
    const { backPressure } = this.engine;
    const noteRefusal = (error: unknown): never => {
      if (error instanceof NoSpace) this.#refusedAt = performance.now();
      throw error;
    };

    backPressure.writers.add(this);
    try {
      await backPressure.briefly(this.signal, () => this.#tryWrite(suspension).catch(noteRefusal));
      this.#refusedAt = -Infinity;
    } catch (error) {
      if (!(error instanceof NoSpace) || this.#isLastWrite) throw error;
      await this.#onNoSpace(error, suspension !== undefined);
    } finally {
      backPressure.writers.delete(this);
    }
  }

  /** Discards what a replay would add again. Only the rest is worth waiting for in a slot. */
  async #onNoSpace(deferral: NoSpace, isSuspending: boolean): Promise<void> {
    const queue = this.#queue;
    const maySkipTasks = !this.#skipsTasks && queue.some(startsTask);
    // A write of events alone may follow a handler that has ended, and that has no steps to replay.
    const mayDiscardAll = (isSuspending || queue.length > 0) && !queue.some(isStepOutcome);

    // A step may be waiting for the effect of a refused addition, and it holds the slot anyway.
    if (this.listener.hasExecutingStep() || (!maySkipTasks && !mayDiscardAll)) {
      this.engine.warn(`cannot write the journal of task ${this.lease.task} yet: ${deferral.reason}`);
      return sleep(deferral.delayMs, this.signal);
    }

    if (!maySkipTasks) this.#committed += queue.splice(0).length;
    this.#skipsTasks = true;
    this.engine.journals.put(this.lease.task, [...this.entries.values()]);
    this.listener.onNoSpace(deferral);
  }

  async #tryWrite(suspension?: Suspension): Promise<void> {
    const { batch, taken } = await this.#batch();
    for (const event of batch.events) event.isWriting = true;

    const outside = batch.events.filter(({ isInStep }) => !isInStep);
    const hasAll = taken === this.#queue.length && outside.length === this.emitter.due;
    const suspend = hasAll ? suspension : undefined;
    if (suspend) await this.lease.flush?.();

    const isEmpty = !suspend && batch.entries.length + batch.handled.length + outside.length === 0;
    let page: Written | undefined;
    try {
      if (!isEmpty) page = await this.#post({ ...batch, suspend });
    } catch (error) {
      return this.#dropRefusedSave(error, batch, taken);
    }
    const rest =
      page?.more && !page.suspended
        ? await this.#changes(page.entries.at(-1)?.seq ?? this.seq)
        : [];

    this.emitter.onStored(batch.events);
    this.#queue.splice(0, taken);
    this.#committed += taken;
    this.isSuspended = page?.suspended ?? false;
    if (this.isSuspended) this.engine.journals.put(this.lease.task, [...this.entries.values()]);
    else if (page) this.#merge(page.entries.concat(rest));
  }

  /** The steps that still run must be recorded even so. Throws any other error again. */
  #dropRefusedSave(error: unknown, batch: Batch, taken: number): void {
    const [save] = this.#queue;
    const isRefusal = hasKind(error, "invalid") || hasKind(error, "too-large");
    if (!isRefusal || taken === 0 || !save || !isSave(save)) throw error;

    for (const event of batch.events) event.isWriting = false;
    save.refusal = error;
    this.#queue.shift();
    this.#committed++;
  }

  #post(write: Batch & { suspend?: Suspension }): Promise<Written> {
    const { host } = this.engine;
    const body = { ...write, events: write.events.map(encodeEvent) };
    // Neither a step's events nor a save can be split to fit a proxy's limit.
    const isIndivisible = write.events.length > 0 || write.entries.some(isSave);

    return this.#persist("write the journal", () => {
      const written = host.writeJournal(this.lease, body, this.signal).catch(throwIfNoSpace);
      return isIndivisible ? written.catch(throwSizeLimitAsFinal) : written;
    });
  }

  /** Encodes the first `taken` additions, without those that the journal has. */
  async #batch(): Promise<{ batch: Batch; taken: number }> {
    if (this.emitter.due > 0) await this.emitter.numbered();

    // A step with many events needs a write to itself, which later events must not keep from it.
    const next = this.#queue[0]?.events;
    const isLarge = next && next.bytes > REQUEST_BYTES_MAX;
    const events = this.emitter.outside(isLarge ? next.list.at(-1)?.seq : undefined);
    const notes = this.emitter.notesFor(events);
    const batch: Batch = { entries: notes, handled: [], events, after: this.seq };
    let taken = 0;
    let bytes = sizeOf(events);
    // More such events may follow, and they precede the additions.
    if (bytes > REQUEST_BYTES_MAX) return { batch, taken };

    for (const addition of this.#queue) {
      if (batch.entries.length === BATCH_ENTRIES_MAX || bytes >= BATCH_BYTES_MAX) break;
      // The cluster would cancel the compensation's children along with the earlier ones.
      if (addition.name === INTERRUPTED && batch.after < this.seq) break;
      if (bytes > 0 && bytes + (addition.events?.bytes ?? 0) > BATCH_BYTES_MAX) break;
      // A save has a write to itself, so that its refusal takes no other addition with it.
      if (taken > 0 && (isSave(addition) || isSave(this.#queue[0] as Addition))) break;

      taken++;
      if (this.#skipsTasks && startsTask(addition)) continue;

      const { name, kind, data } = addition;
      if (kind === "handled") {
        batch.handled.push(name);
        bytes += Buffer.byteLength(JSON.stringify(name));
      } else if (!this.entry(name, kind) || name.startsWith(RUNNING) || isSave(addition)) {
        const stored = data && (await this.#store(data));
        const entry = encodeEntry(addition, stored);
        this.#noteStart(addition, entry, batch);
        batch.entries.push(entry);
        bytes += Buffer.byteLength(JSON.stringify(entry)) + (addition.events?.bytes ?? 0);
        for (const event of addition.events?.list ?? []) events.push(event);
      }
    }

    // A step that has ended meanwhile may have events without a `seq`.
    if (events.length > 0) await this.emitter.numbered();
    events.sort((one, other) => one.seq - other.seq);
    return { batch, taken };
  }

  #store(data: Uint8Array): Promise<Stored> {
    const store = () =>
      this.engine.host.storeValue(data, { throwsBusy: true }).catch(throwIfNoSpace);
    return this.#persist("store a value", store);
  }

  /** Says what had happened when the entry began, if something has happened since. */
  #noteStart({ kind, beganAfter }: Addition, entry: Record<string, unknown>, batch: Batch): void {
    if (beganAfter === undefined) return;
    if (kind === "step" && (beganAfter < this.seq || batch.entries.length > 0)) {
      entry.began_after = beganAfter;
    } else if (kind === "child" && this.entries.has(CANCEL)) {
      // The cluster cancels a child whose writer did not know of a graceful cancel.
      batch.after = Math.min(batch.after, beganAfter);
    }
  }
}

function startsTask({ kind, isSend = false }: Addition): boolean {
  return kind === "child" || isSend;
}

function isSave({ name }: { name?: unknown }): boolean {
  return String(name).startsWith(SAVE);
}

function isStepOutcome({ name, kind, isSend }: Addition): boolean {
  return kind === "step" && !isSend && !name.startsWith("$");
}

function encodeEntry(
  { name, kind, fields, detached, isSend }: Addition,
  stored?: Stored,
): Record<string, unknown> {
  if (kind === "child") return { name, child: { input: stored, ...fields }, detached };
  if (isSend) return { name, send: { input: stored, ...fields } };
  return { name, value: stored, ...fields };
}
