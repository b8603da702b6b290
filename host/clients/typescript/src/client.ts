import { createHash, randomUUID } from "node:crypto";

import { timeLimit } from "./checks.js";
import { resolve } from "./config.js";
import { UnavailableError } from "./errors.js";
import { Lease, Lock } from "./lease.js";
import type * as options from "./options.js";
import { unlessMissing } from "./problems.js";
import { readReply, ReplyStream } from "./reply-stream.js";
import type { Shape } from "./shape.js";
import { taskFields } from "./submit.js";
import { type Query, type Request, segment, Transport } from "./transport.js";
import { encode, Entry, fromInline, Payload, toInline } from "./values.js";
import type { Broadcast, Change, Inline, KeyRecord, Listing, Stored, Task } from "./values.js";
import type { OutputChunk, Progress } from "./values.js";
import { TASK, taskFailed, Waiter } from "./waiting.js";

const INLINE_BYTES_MAX = 64 * 1024;
// The time for which one node may transfer a blob.
const BLOB_WAIT_MS = 60_000;

const SUBMITTED: Shape = { id: "string", existed: "boolean" };
const KEY: Shape = { key: "string", value: {}, modified: "string" };
const KEY_EVENTS = { put: KEY, deleted: { key: "string" } } as const;

/**
 * A connection to a cluster that fails over between its nodes. An input or value is bytes, text,
 * or a JSON value. A value that JSON would change, such as a `Map` or `NaN`, is an error.
 */
export class Client {
  /** @internal */
  readonly http: Transport;
  readonly #waiter: Waiter;

  constructor(settings: options.ClientOptions = {}) {
    this.http = new Transport(resolve(settings));
    this.#waiter = new Waiter(this.http);
  }

  /** Closes the connections. Idle ones do not keep the process alive, so this is optional. */
  close(): void {
    this.http.close();
  }

  /**
   * Sends JSON to any route that is not a call, and returns the response's JSON. The client's
   * namespace is not added, because not every route takes one.
   */
  request<T = unknown>(
    method: string,
    path: string,
    body?: unknown,
    query?: Record<string, string | number | boolean | readonly string[] | undefined>,
  ): Promise<T> {
    return this.http.json<T>({ method, path, query, once: method !== "GET" }, body);
  }

  #get<T>(path: string, shape: Shape, query?: Query): Promise<T> {
    return this.http.json<T>({ method: "GET", path, query, shape });
  }

  /** Submits a task, and returns its id once a quorum has stored it. */
  async submit(
    capability: string | readonly string[],
    input?: unknown,
    settings: options.SubmitOptions = {},
  ): Promise<string> {
    const { data, contentType } = encode(input);
    const fields = taskFields(capability, settings);
    const task = {
      input: await this.store(data),
      content_type: contentType,
      idempotency_key: settings.key ?? randomUUID(),
      ...fields,
    };
    const request = { method: "POST", path: "/v1/tasks", query: this.http.scope() };
    return (await this.http.json<{ id: string }>({ ...request, shape: SUBMITTED }, task)).id;
  }

  /** Reads a task. */
  async task(id: string): Promise<Task> {
    return this.#get(`/v1/tasks/${segment(id)}`, TASK);
  }

  /** Waits until a task has ended in any way. The task goes on after a timeout. */
  wait(id: string, settings: options.WaitOptions = {}): Promise<Task> {
    return this.#waiter.wait(id, settings);
  }

  /** Waits for a task's result. Throws `TaskFailedError` if the task ends without one. */
  async result(id: string, settings: options.WaitOptions = {}): Promise<Payload> {
    const task = await this.wait(id, settings);
    if (task.state === "completed" && task.result) return new Payload(await this.load(task.result));
    throw taskFailed(task);
  }

  /**
   * Iterates over a task's output while it runs, and resumes across failovers. A task that streams
   * nothing, or has completed already, gives its whole result. Ends when the task completes, and
   * throws `TaskFailedError` if it ends in another way.
   */
  follow(id: string, settings: options.WaitOptions = {}): AsyncGenerator<OutputChunk, void> {
    return this.#waiter.follow(id, settings);
  }

  /** Reads a task's progress. Returns `undefined` unless a running attempt has reported some. */
  async progress(id: string): Promise<Progress | undefined> {
    type Body = { progress: { done_ppm: number; note: string } | null };
    const shape = { "progress?": { done_ppm: "number" } } as const;
    const { progress } = await this.#get<Body>(`/v1/tasks/${segment(id)}/progress`, shape);
    return progress ? { done: progress.done_ppm / 1_000_000, note: progress.note } : undefined;
  }

  /** Cancels a task. */
  async cancel(id: string): Promise<void> {
    await this.http.command({
      method: "POST",
      path: `/v1/tasks/${segment(id)}/cancel`,
      once: true,
    });
  }

  /** Calls an agent. A call that may have run is repeated only if it is `idempotent`. */
  async call(
    capability: string | readonly string[],
    input?: unknown,
    settings: options.CallOptions = {},
  ): Promise<Payload> {
    return new Payload(await this.http.bytes(this.#routedCall(capability, input, settings)));
  }

  /**
   * Calls an agent, and iterates over its reply as it arrives: over bytes, or with `.text()` over
   * strings. `timeoutMs`, by default 10 seconds, limits the whole reply. A reply that is cut off
   * throws, and leaving the loop early cancels the call.
   */
  stream(
    capability: string | readonly string[],
    input?: unknown,
    settings: options.CallOptions = {},
  ): ReplyStream {
    const request = this.#routedCall(capability, input, settings, true);
    return new ReplyStream(readReply(this.http, request));
  }

  #routedCall(
    capability: string | readonly string[],
    input: unknown,
    settings: options.CallOptions,
    stream?: true,
  ): Request {
    const [first = "", ...more] = [capability].flat();
    const { idempotent = false, key } = settings;
    const query = { capability: more, idempotent, key, stream };
    const request = this.#call(`/v1/call/${segment(first)}`, input, query, settings);
    return { ...request, repeatable: idempotent };
  }

  /** Sends a message to every live member of a swarm. */
  async broadcast(
    swarm: string,
    input?: unknown,
    settings: options.BroadcastOptions = {},
  ): Promise<Broadcast> {
    type Body = Pick<Broadcast, "delivered" | "missing"> &
      Partial<Pick<Broadcast, "unanswered">> & {
        replies?: { name: string; result?: Inline; error?: string }[];
      };
    const { capability, replies, first } = settings;
    const query = { capability, replies: replies || undefined, first };
    const path = `/v1/swarms/${segment(swarm)}/broadcast`;
    const request = this.#call(path, input, query, settings);
    const body = await this.http.json<Body>({ ...request, shape: { delivered: "number" } });
    const decoded = (body.replies ?? []).map(({ name, result, error }) => {
      return { name, result: result && new Payload(fromInline(result)), error };
    });
    return { unanswered: [], ...body, replies: decoded };
  }

  #call(path: string, input: unknown, query: Query, settings: options.WaitOptions): Request {
    const timeoutMs = timeLimit("timeoutMs", settings.timeoutMs) ?? 10_000;
    const request = { method: "POST", path, query: this.http.scope(query), ...encode(input) };
    return { ...request, timeoutMs, signal: settings.signal, call: true, repeatable: false };
  }

  /** Stores a blob, and returns its SHA-256. */
  async putBlob(data: Uint8Array): Promise<string> {
    const request = { method: "PUT", path: "/v1/blobs", ...encode(data), waitMs: BLOB_WAIT_MS };
    const shape = { sha256: "string" } as const;
    return (await this.http.json<{ sha256: string }>({ ...request, shape })).sha256;
  }

  /** Fetches a blob and verifies it. */
  async getBlob(sha256: string): Promise<Uint8Array> {
    const path = `/v1/blobs/${segment(sha256)}`;
    return this.http.bytes({ method: "GET", path, waitMs: BLOB_WAIT_MS }, (data) => {
      if (sha256.toLowerCase().endsWith(createHash("sha256").update(data).digest("hex"))) return;
      throw new UnavailableError(`blob ${sha256} arrived corrupt; fetch it again`, "unavailable");
    });
  }

  /** @internal */
  async store(data: Uint8Array): Promise<Stored> {
    if (data.byteLength <= INLINE_BYTES_MAX) return toInline(data);
    return { blob: await this.putBlob(data), size: data.byteLength };
  }

  /** @internal */
  async load(payload: Stored): Promise<Uint8Array> {
    return "blob" in payload ? this.getBlob(payload.blob) : fromInline(payload);
  }

  /** Reads a key. Returns `undefined` if the key does not exist. */
  async get(key: string): Promise<Entry | undefined> {
    const read = this.#get<KeyRecord>(`/v1/kv/${segment(key)}`, KEY, this.http.scope());
    return read.then((record) => new Entry(record), unlessMissing);
  }

  /** Writes a key, and returns the revision. A false condition throws `ConflictError`. */
  async put(key: string, value: unknown, settings: options.PutOptions = {}): Promise<string> {
    const { ifAbsent, ifVersion: version, ifModified: modified, lease } = settings;
    const query = this.http.scope({
      absent: ifAbsent || undefined,
      version,
      modified,
      lease: lease?.id,
    });
    const request = { method: "PUT", path: `/v1/kv/${segment(key)}`, query, once: true };
    const done = await this.http.json<{ put: { revision: string } }>({
      ...request,
      ...encode(value),
      shape: { put: { revision: "string" } },
    });
    return done.put.revision;
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: string, settings: options.DeleteOptions = {}): Promise<boolean> {
    const query = this.http.scope({ version: settings.ifVersion, modified: settings.ifModified });
    const path = `/v1/kv/${segment(key)}`;
    const shape = { deleted: { count: "number" } } as const;
    const request = { method: "DELETE", path, query, once: true, shape };
    const done = await this.http.json<{ deleted: { count: number } }>(request);
    return done.deleted.count > 0;
  }

  /** Lists all keys under a prefix, in order. */
  async keys(prefix = ""): Promise<Listing> {
    type Page = { keys: KeyRecord[]; as_of: string; cursor?: string };
    const shape: Shape = { keys: [KEY], as_of: "string" };
    const read = (cursor?: string) =>
      this.#get<Page>("/v1/kv", shape, this.http.scope({ prefix, cursor }));
    let page = await read();
    const listing: Listing = { entries: [], revision: page.as_of };
    for (; ; page = await read(page.cursor)) {
      for (const record of page.keys) listing.entries.push(new Entry(record));
      if (!page.cursor) return listing;
    }
  }

  /** Runs a transaction, written in the API's JSON. */
  txn(
    compare: readonly object[],
    then: readonly object[],
    otherwise: readonly object[] = [],
  ): Promise<{ held: boolean; results: unknown[] }> {
    const request = { method: "POST", path: "/v1/kv:txn", query: this.http.scope(), once: true };
    const body = { compare, then, else: otherwise };
    return this.http.json({ ...request, shape: { held: "boolean" } }, body);
  }

  /**
   * Returns the changes to a key or prefix. The iterator resumes at any node, and waits for as long
   * as the cluster is unreachable.
   */
  async watch(
    key: string,
    settings: options.WatchOptions = {},
  ): Promise<AsyncGenerator<Change, void>> {
    const { prefix, after, signal } = settings;
    const query = this.http.scope({ [prefix ? "prefix" : "key"]: key, after });
    if (after === undefined) {
      for await (const { id } of this.http.events("/v1/kv:watch", query, { shapes: {}, signal })) {
        if (!id) continue;
        query.after = id;
        break;
      }
    }
    return this.#changes(query, signal);
  }

  async *#changes(query: Query, signal?: AbortSignal): AsyncGenerator<Change, void> {
    const settings = { shapes: KEY_EVENTS, signal, patient: true };
    const events = this.http.events("/v1/kv:watch", query, settings);
    try {
      for await (const { name, id: revision, data } of events) {
        if (revision) query.after = revision;
        const record = data as KeyRecord;
        if (name === "put") yield { key: record.key, revision, entry: new Entry(record) };
        if (name === "deleted") yield { key: record.key, revision };
      }
    } catch (error) {
      if (!signal?.aborted) throw error;
    }
  }

  /** Grants a lease, and keeps it alive until it is released. The default TTL is 10 seconds. */
  lease(partitionKey: string, { ttlMs }: { ttlMs?: number } = {}): Promise<Lease> {
    return Lease.grant(this.http, partitionKey, ttlMs);
  }

  /** Waits for a lock, and holds it until it is released. */
  lock(name: string, settings: options.LockOptions = {}): Promise<Lock> {
    return Lock.acquire(this.http, name, settings);
  }

  /** Holds a lock while `body` runs. */
  async withLock<T>(
    name: string,
    body: (lock: Lock) => T | Promise<T>,
    settings: options.LockOptions = {},
  ): Promise<T> {
    const lock = await this.lock(name, settings);
    try {
      return await body(lock);
    } finally {
      await lock.release();
    }
  }
}
