/** One attempt's copy of its task's journal, and the entries that it has yet to write. */

import { PermanentError, QuorateError } from "../errors.js";
import { describe, hasEnded } from "../problems.js";
import type { EntryKind, JournalEntry } from "../records.js";
import type { Stored } from "../values.js";
import type { Link } from "../worker/link.js";
import { RENEWED } from "../worker/protocol.js";
import { JOURNAL_PAGE, type JournalPage, readJournal } from "./requests.js";

// The API's limit on a write.
const BATCH_ENTRIES_MAX = 1_024;
// With one more entry and the names of a wait, a write fits into nginx's default limit of 1 MiB.
const BATCH_BYTES_MAX = 450 << 10;

export interface HeldLease {
  task: string;
  token: number;
  attempt: number;
  trace: string;
  /** Cancels the job, because the lease has ended. */
  lose(reason: unknown): void;
}

/** A new entry, or the mark that the handler has dealt with a child's failure. */
export interface Addition {
  name: string;
  kind: EntryKind | "handled";
  /** The entry's fields in the API, or for a child those of its task. */
  fields?: object;
  detached?: boolean;
  /** A step's value or a child's input. */
  data?: Uint8Array;
}

export interface Suspension {
  on: string[];
  need: number;
}

/** Sends one request at a time. After a request has failed for good, so does every later one. */
export class Journal {
  /** Whether the lease has ended in a suspension. */
  isSuspended = false;
  /** Whether a request to suspend is in flight. */
  isSuspending = false;
  readonly #entries = new Map<string, JournalEntry>();
  readonly #path: string;
  #after = 0;
  #isLoaded = false;
  // Unbounded like the handler's own loops, until the node refuses a journal that is too long.
  readonly #queue: Addition[] = [];
  // Positions among all additions: the last committed one, and the last that precedes new steps.
  #committed = 0;
  #barrier = 0;
  #request?: Promise<void>;
  #failure?: { error: unknown };

  constructor(
    private readonly link: Link,
    private readonly lease: HeldLease,
    private readonly signal: AbortSignal,
    private readonly onChange: (entry: JournalEntry) => void,
  ) {
    this.#path = `/v1/tasks/${lease.task}`;
  }

  /** The stored entry of this name, which must be of this kind. */
  entry(name: string, kind: EntryKind): JournalEntry | undefined {
    const entry = this.#entries.get(name);
    if (!entry || entry.kind === kind) return entry;
    throw new PermanentError(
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
    this.#barrier = this.#committed + this.#queue.push(addition);
  }

  /** Whether a new step has to wait for `flush`. */
  get holdsSteps(): boolean {
    return this.#committed < this.#barrier || this.isSuspending;
  }

  /** Commits a step's value. Steps that end together share a write. */
  async record(step: Addition): Promise<void> {
    const position = this.#committed + this.#queue.push(step);
    while (this.#committed < position) await this.#send(() => this.#write());
  }

  /** Commits everything that was passed to `add`. */
  async flush(): Promise<void> {
    while (this.holdsSteps) await this.#send(() => this.#write());
    this.check();
  }

  /** Reads the journal, unless this attempt has already. */
  async load(): Promise<void> {
    while (!this.#isLoaded) await this.#send(() => this.#read());
  }

  /** Reads the latest changes, unless another request is about to. */
  poll(): Promise<void> {
    return this.#send(() => this.#read());
  }

  /** Suspends, unless the wait is met or other requests come first. See `isSuspended`. */
  suspend(suspension: Suspension): Promise<void> {
    return this.#send(async () => {
      this.isSuspending = true;
      await this.#write(suspension).finally(() => (this.isSuspending = false));
    });
  }

  /** An entry's value, which may be a blob. Throws `BlobUnavailable` during an outage. */
  async value({ value = { text: "" } }: JournalEntry): Promise<Uint8Array> {
    return this.#persist("fetch a value", () => this.link.loadOrDefer(value));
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
    // The next attempt may get past a fault of the cluster, such as a full shard.
    const mayPass = error instanceof QuorateError && (error.status ?? 0) >= 500;
    const Failure = mayPass ? Error : PermanentError;
    const message = `cannot write the journal: ${describe(error)}`;
    this.#failure = { error: isPermanent ? error : new Failure(message, { cause: error }) };
    if (hasEnded(error) && !this.signal.aborted) {
      // A name of another kind is a conflict too. A renewal tells that from a stale token.
      const [body, { signal }] = [{ token: this.lease.token }, this];
      await this.link
        .ask(`${this.#path}/renew`, body, { shape: RENEWED, signal })
        .catch((refusal: unknown) => hasEnded(refusal) && this.lease.lose(refusal));
    }
    this.signal.throwIfAborted();
    throw this.#failure.error;
  }

  #persist<T>(action: string, request: () => Promise<T>): Promise<T> {
    return this.link.persist(`${action} of task ${this.lease.task}`, this.signal, request);
  }

  #merge({ entries }: JournalPage): void {
    for (const entry of entries) {
      this.#entries.set(entry.name, entry);
      this.#after = entry.seq;
      this.onChange(entry);
    }
  }

  async #read(): Promise<void> {
    const { http } = this.link.client;
    for (let more = true; more; ) {
      const read = () => readJournal(http, this.lease.task, this.#after, this.signal);
      const page = await this.#persist("read the journal", read);
      this.#merge(page);
      more = page.more;
    }
    this.#isLoaded = true;
  }

  async #write(suspension?: Suspension): Promise<void> {
    if (this.lease.attempt > 1 && !this.#isLoaded) await this.#read();
    const { entries, handled, taken } = await this.#batch();
    const suspend = taken === this.#queue.length ? suspension : undefined;
    if (suspend || entries.length + handled.length > 0) {
      const body = { token: this.lease.token, after: this.#after, entries, handled, suspend };
      const request = { shape: JOURNAL_PAGE, signal: this.signal };
      const write = () =>
        this.link.ask<JournalPage & { suspended: boolean }>(`${this.#path}/journal`, body, request);
      const page = await this.#persist("write the journal", write);
      this.isSuspended = page.suspended;
      if (!page.suspended) {
        this.#merge(page);
        if (page.more) await this.#read();
        this.#isLoaded = true;
      }
    }
    this.#queue.splice(0, taken);
    this.#committed += taken;
  }

  /** Encodes the first `taken` additions, without those that the journal has. */
  async #batch(): Promise<{ entries: object[]; handled: string[]; taken: number }> {
    const batch = { entries: [] as object[], handled: [] as string[], taken: 0 };
    let bytes = 0;
    for (const addition of this.#queue) {
      if (batch.entries.length === BATCH_ENTRIES_MAX || bytes >= BATCH_BYTES_MAX) break;
      batch.taken++;
      const { name, kind, data } = addition;
      if (kind === "handled") {
        batch.handled.push(name);
        bytes += Buffer.byteLength(JSON.stringify(name));
      } else if (!this.entry(name, kind)) {
        const stored = data && (await this.#persist("store a value", () => this.link.store(data)));
        const entry = encodeEntry(addition, stored);
        batch.entries.push(entry);
        bytes += Buffer.byteLength(JSON.stringify(entry));
      }
    }
    return batch;
  }
}

function encodeEntry({ name, kind, fields, detached }: Addition, stored?: Stored): object {
  if (kind === "child") return { name, child: { input: stored, ...fields }, detached };
  return { name, value: stored, ...fields };
}
