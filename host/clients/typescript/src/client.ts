import { createHash, randomUUID } from "node:crypto";

import { resolve } from "./config.js";
import { NotFoundError, QuorateError, TaskFailedError, TimedOutError } from "./errors.js";
import { Lease, Lock } from "./lease.js";
import type * as options from "./options.js";
import { type Query, type Request, segment, sleep, Transport } from "./transport.js";
import { encode, Entry, fromInline, Payload, toInline } from "./values.js";
import type { Broadcast, Change, Inline, KeyRecord, Listing, Stored, Task } from "./values.js";

const INLINE_BYTES_MAX = 64 * 1024;
// The API's default for the longest wait between attempts, which would cut a longer `backoffMs`.
const BACKOFF_MAX_DEFAULT_MS = 30_000;
// The time for which one node may transfer a blob.
const BLOB_WAIT_MS = 60_000;
// Each watched task takes a connection and one of the node's streams. Further waits poll.
const TASK_WATCHES_MAX = 32;
// A longer timer would fire at once.
const TIMER_MS_MAX = 2 ** 31 - 1;

/**
 * A connection to a cluster that fails over between its nodes. An input or value is bytes, text,
 * or anything else that `JSON.stringify` accepts.
 */
export class Client {
  /** @internal */
  readonly http: Transport;
  #taskWatches = 0;

  constructor(settings: options.ClientOptions = {}) {
    this.http = new Transport(resolve(settings));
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

  /** Submits a task, and returns its id once a quorum has stored it. */
  async submit(
    capability: string | readonly string[],
    input?: unknown,
    settings: options.SubmitOptions = {},
  ): Promise<string> {
    const { data, contentType } = encode(input);
    const { backoffMs, fields } = settings;
    const isLong = backoffMs !== undefined && backoffMs > BACKOFF_MAX_DEFAULT_MS;
    const spec = {
      capabilities: [capability].flat(),
      input: await this.store(data),
      content_type: contentType,
      idempotency_key: settings.key ?? randomUUID(),
      queue: settings.queue,
      priority: settings.priority,
      labels: settings.labels,
      delay_ms: settings.delayMs,
      not_before: settings.notBefore?.toISOString(),
      deadline: settings.deadline?.toISOString(),
      ...fields,
      retry: {
        attempts_max: settings.attempts,
        backoff_ms: backoffMs,
        backoff_max_ms: settings.backoffMaxMs ?? (isLong ? backoffMs : undefined),
        ...(fields?.retry as object | undefined),
      },
      timeouts: {
        queue_ms: settings.queueTimeoutMs,
        start_ms: settings.startTimeoutMs,
        run_ms: settings.runTimeoutMs,
        heartbeat_ms: settings.heartbeatTimeoutMs,
        ...(fields?.timeouts as object | undefined),
      },
    };
    const request = { method: "POST", path: "/v1/tasks", query: this.http.scope() };
    return (await this.http.json<{ id: string }>(request, spec)).id;
  }

  /** Reads a task. */
  async task(id: string): Promise<Task> {
    return this.request<Task>("GET", `/v1/tasks/${segment(id)}`);
  }

  /** Waits until a task has ended in any way. The task goes on after a timeout. */
  async wait(id: string, { timeoutMs, signal }: options.WaitOptions = {}): Promise<Task> {
    signal?.throwIfAborted();
    const controller = new AbortController();
    const abort = () => controller.abort(signal?.reason);
    const expire = () =>
      controller.abort(
        new TimedOutError(`task ${id} has not ended after ${timeoutMs} ms`, "timeout"),
      );
    const timer =
      (timeoutMs ?? Infinity) <= TIMER_MS_MAX ? setTimeout(expire, timeoutMs) : undefined;
    signal?.addEventListener("abort", abort);
    try {
      return await this.#wait(`/v1/tasks/${segment(id)}`, controller.signal);
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }

  async #wait(path: string, signal: AbortSignal): Promise<Task> {
    const hasEnded = (task: Task) => ["completed", "dead-letter", "cancelled"].includes(task.state);
    for (
      let pause = 200;
      this.#taskWatches >= TASK_WATCHES_MAX;
      pause = Math.min(pause * 2, 2_000)
    ) {
      await sleep(pause, signal);
      const task = await this.http.json<Task>({ method: "GET", path, signal });
      if (hasEnded(task)) return task;
    }
    this.#taskWatches++;
    try {
      for (;;) {
        for await (const { data } of this.http.events(`${path}/watch`, {}, { signal })) {
          if (hasEnded(data as Task)) return data as Task;
        }
      }
    } finally {
      this.#taskWatches--;
    }
  }

  /** Waits for a task's result. Throws `TaskFailedError` if the task ends without one. */
  async result(id: string, settings: options.WaitOptions = {}): Promise<Payload> {
    const { state, result, error } = await this.wait(id, settings);
    if (state === "completed" && result) return new Payload(await this.load(result));
    throw new TaskFailedError(`task ${id} ended as ${state}${error ? `: ${error}` : ""}`, state);
  }

  /** Cancels a task. */
  async cancel(id: string): Promise<void> {
    await this.request("POST", `/v1/tasks/${segment(id)}/cancel`);
  }

  /** Calls an agent. A call that may have run is repeated only if it is `idempotent`. */
  async call(
    capability: string | readonly string[],
    input?: unknown,
    settings: options.CallOptions = {},
  ): Promise<Payload> {
    const [first = "", ...more] = [capability].flat();
    const { idempotent = false, key } = settings;
    const query = { capability: more, idempotent, key };
    const request = this.#call(`/v1/call/${segment(first)}`, input, query, settings);
    return new Payload(await this.http.send({ ...request, repeatable: idempotent }));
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
    const body = await this.http.json<Body>(this.#call(path, input, query, settings));
    const decoded = (body.replies ?? []).map(({ name, result, error }) => {
      return { name, result: result && new Payload(fromInline(result)), error };
    });
    return { unanswered: [], ...body, replies: decoded };
  }

  #call(path: string, input: unknown, query: Query, settings: options.WaitOptions): Request {
    const { timeoutMs = 10_000, signal } = settings;
    const request = { method: "POST", path, query: this.http.scope(query), ...encode(input) };
    return { ...request, timeoutMs, signal, call: true, repeatable: false };
  }

  /** Stores a blob, and returns its SHA-256. */
  async putBlob(data: Uint8Array): Promise<string> {
    const request = { method: "PUT", path: "/v1/blobs", ...encode(data), waitMs: BLOB_WAIT_MS };
    return (await this.http.json<{ sha256: string }>(request)).sha256;
  }

  /** Fetches a blob and verifies it. */
  async getBlob(sha256: string): Promise<Uint8Array> {
    const path = `/v1/blobs/${segment(sha256)}`;
    const data = await this.http.send({ method: "GET", path, waitMs: BLOB_WAIT_MS });
    if (sha256.toLowerCase().endsWith(createHash("sha256").update(data).digest("hex"))) return data;
    throw new QuorateError(`blob ${sha256} arrived corrupt; fetch it again`, "unexpected");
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
    try {
      const path = `/v1/kv/${segment(key)}`;
      return new Entry(await this.request<KeyRecord>("GET", path, undefined, this.http.scope()));
    } catch (error) {
      if (error instanceof NotFoundError) return undefined;
      throw error;
    }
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
    });
    return done.put.revision;
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: string, settings: options.DeleteOptions = {}): Promise<boolean> {
    const query = this.http.scope({ version: settings.ifVersion, modified: settings.ifModified });
    const path = `/v1/kv/${segment(key)}`;
    const done = await this.request<{ deleted: { count: number } }>(
      "DELETE",
      path,
      undefined,
      query,
    );
    return done.deleted.count > 0;
  }

  /** Lists all keys under a prefix, in order. */
  async keys(prefix = ""): Promise<Listing> {
    type Page = { keys: KeyRecord[]; as_of: string; cursor?: string };
    const read = (cursor?: string) =>
      this.request<Page>("GET", "/v1/kv", undefined, this.http.scope({ prefix, cursor }));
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
    return this.request(
      "POST",
      "/v1/kv:txn",
      { compare, then, else: otherwise },
      this.http.scope(),
    );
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
      for await (const { id } of this.http.events("/v1/kv:watch", query, { signal })) {
        query.after = id;
        break;
      }
    }
    return this.#changes(query, signal);
  }

  async *#changes(query: Query, signal?: AbortSignal): AsyncGenerator<Change, void> {
    const events = this.http.events("/v1/kv:watch", query, { signal, patient: true });
    try {
      for await (const { name, id: revision, data } of events) {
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
