import { getBlob, putBlob } from "./blobs.js";
import { timeLimit } from "./checks.js";
import { resolve } from "./config.js";
import { readEvents, type TaskEvent } from "./events/reader.js";
import * as gossip from "./gossip.js";
import { KeyWriter } from "./key-writer.js";
import * as keys from "./keys.js";
import { Lease, Lock } from "./lease.js";
import type * as options from "./options.js";
import * as quotas from "./quotas.js";
import type * as records from "./records.js";
import { readReply, ReplyStream } from "./reply-stream.js";
import { callQuery } from "./routing.js";
import { addSchedule, SCHEDULE } from "./schedules.js";
import { Session, SESSION } from "./session/session.js";
import type { Shape } from "./shape.js";
import { TASK } from "./shared-waits.js";
import { checkSubmitOptions } from "./submit.js";
import { submitMany } from "./submit-many.js";
import { submissionFields, Submitter } from "./submitter.js";
import * as swarms from "./swarms.js";
import * as search from "./task-search.js";
import { endOfRetries } from "./time.js";
import { collect, type Query, type Request, segment, Transport } from "./transport.js";
import { encode, fromInline, INLINE_BYTES_MAX, Payload, toInline } from "./values.js";
import type { Broadcast, Change, Entry, Inline, Listing, Stored, Task } from "./values.js";
import type { GossipEntry, GossipWritten, OutputChunk, Progress } from "./values.js";
import { taskFailed, Waiter } from "./waiting.js";
import * as workflows from "./workflow-requests.js";

const AGENT: Shape = { id: "number", status: "string", spec: { name: "string" } };
const QUEUE: Shape = { name: "string", depth: "number" };

/**
 * A connection to a cluster that fails over between its nodes. An input or value is bytes, text,
 * or a JSON value. A value that JSON would lose, such as a `Map` or `NaN`, is an error.
 */
export class Client {
  /** @internal */
  readonly http: Transport;
  readonly #submitter: Submitter;
  readonly #waiter: Waiter;
  readonly #keyWriter: KeyWriter;

  constructor(settings: options.ClientOptions = {}) {
    this.http = new Transport(resolve(settings));
    this.#submitter = new Submitter(this.http);
    this.#waiter = new Waiter(this.http);
    this.#keyWriter = new KeyWriter(this.http);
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
    const once = method !== "GET" && !hasOwnKey(path, body);
    const request = { method, path, query, once };
    return this.http.json<T>(request, body);
  }

  #get<T>(path: string, shape: Shape, query?: Query): Promise<T> {
    return this.http.json<T>({ method: "GET", path, query, shape });
  }

  #command(method: string, path: string, query?: Query): Promise<void> {
    return this.http.command({ method, path, query, once: true });
  }

  /**
   * Submits a task, and returns its id once a quorum has stored it. Concurrent submissions share
   * requests. A task that was sent before `signal` aborted may still be stored. An input above 64
   * KiB is stored as a blob.
   */
  async submit(
    capability: string | readonly string[],
    input?: unknown,
    settings: options.SubmitOptions & { signal?: AbortSignal } = {},
  ): Promise<string> {
    const { data, contentType } = encode(input);
    const fields = submissionFields(capability, contentType, settings);
    const task = { input: await this.store(data, { signal: settings.signal }), ...fields };
    return this.#submitter.submit(task, { signal: settings.signal });
  }

  /**
   * Submits a task and waits for its result, for a short task in one request. Throws like `submit`
   * and `result`. The task goes on after a timeout; a repeat with the same `key` waits for it again.
   * If no node confirms the submission, `timeoutMs` ends its retries with `UnavailableError`.
   */
  async run(
    capability: string | readonly string[],
    input?: unknown,
    settings: options.SubmitOptions & options.WaitOptions = {},
  ): Promise<Payload> {
    const { timeoutMs: limit, signal, ...others } = settings;
    checkSubmitOptions("run", others);
    const timeoutMs = timeLimit("timeoutMs", limit) ?? Infinity;
    const { data, contentType } = encode(input);
    const fields = submissionFields(capability, contentType, others);

    const started = performance.now();
    const limits = { signal, retryUntil: endOfRetries(started + timeoutMs) };
    const submission = { input: await this.store(data, limits), ...fields };
    const { id, task } = await this.#submitter.submitAndWait(submission, timeoutMs, limits);

    const spentMs = performance.now() - started;
    const ended = task ?? (await this.#waiter.wait(id, { timeoutMs, signal }, spentMs));
    return this.#resultOf(ended, started + timeoutMs, signal);
  }

  /**
   * Submits a task for each of any number of inputs, in batches, and returns the ids in the same
   * order. Input N gets the idempotency key `KEY/N`, so a repeat with the same `key` adds only the
   * missing tasks. If it stops early, `SubmitManyError` tells which tasks were accepted.
   *
   * The tasks are not submitted atomically. For a repeat, pass all the inputs in the same order,
   * and reuse a computed `deadline` or `notBefore`. A task that differs from the accepted one is a
   * conflict.
   */
  submitMany(
    capability: string | readonly string[],
    inputs: Iterable<unknown>,
    settings: options.SubmitOptions = {},
  ): Promise<string[]> {
    return submitMany(this, capability, inputs, settings);
  }

  /** Iterates over the tasks that match all filters. Pages are fetched as they are needed. */
  tasks(settings: options.TaskListOptions = {}): AsyncGenerator<Task, void> {
    return search.list(this.http, settings);
  }

  /** Explains why a task waits, and where and why its attempts ran. */
  async why(id: string): Promise<records.Explanation> {
    return this.#get(`/v1/tasks/${segment(id)}/why`, { task: "string", decisions: [{}] });
  }

  /** Reads a task. */
  async task(id: string): Promise<Task> {
    return this.#get(`/v1/tasks/${segment(id)}`, TASK);
  }

  /**
   * Waits until a task has ended in any way. The task goes on after a timeout, whose error names its
   * failing step or its pause. A failure during the wait is reported once, as a process warning.
   *
   * The returned task has no `run`. A client's concurrent waits share at most 14 requests, each for
   * up to 10,000 tasks.
   */
  wait(id: string, settings: options.WaitOptions = {}): Promise<Task> {
    return this.#waiter.wait(id, settings);
  }

  /** Waits for a task's result. Throws `TaskFailedError` if the task ends without one. */
  async result(id: string, settings: options.WaitOptions = {}): Promise<Payload> {
    const timeoutMs = timeLimit("timeoutMs", settings.timeoutMs) ?? Infinity;
    const deadline = performance.now() + timeoutMs;
    return this.#resultOf(await this.wait(id, settings), deadline, settings.signal);
  }

  async #resultOf(task: Task, deadline: number, signal?: AbortSignal): Promise<Payload> {
    const { state, result } = task;
    if (state !== "completed" || !result) throw taskFailed(task);

    const limits = { retrySignal: signal, retryUntil: endOfRetries(deadline) };
    return new Payload(await this.load(result, limits));
  }

  /**
   * Iterates over a task's output while it runs, and resumes across failovers. A task that streams
   * nothing, or has completed already, gives its whole result. Ends when the task completes, and
   * throws `TaskFailedError` if it ends in another way. If a further attempt starts the output over,
   * it throws `OutputRestartedError`, unless `restarts` is set.
   *
   * The leader keeps only the last 1 MiB of a running task's output. A reader that starts or falls
   * further behind gets nothing more until the task completes or starts over.
   */
  follow(id: string, settings: options.FollowOptions = {}): AsyncGenerator<OutputChunk, void> {
    return this.#waiter.follow(id, settings);
  }

  /**
   * Iterates over a task's events, up to its `end`. It resumes at any node, and while it follows, it
   * waits for as long as the cluster is unreachable. An expired offset throws the kind `compacted`.
   */
  events(id: string, settings: options.EventsOptions = {}): AsyncGenerator<TaskEvent, void> {
    return readEvents(this.http, "task", `/v1/tasks/${segment(id)}`, settings);
  }

  /** Reads a task's progress. Returns `undefined` unless a running attempt has reported some. */
  async progress(id: string): Promise<Progress | undefined> {
    type Body = { progress: { done_ppm: number; note: string } | null };
    const shape = { "progress?": { done_ppm: "number" } } as const;
    const { progress } = await this.#get<Body>(`/v1/tasks/${segment(id)}/progress`, shape);
    return progress ? { done: progress.done_ppm / 1_000_000, note: progress.note } : undefined;
  }

  /** Cancels a task and its attached children. Those that have begun a workflow get to compensate. */
  async cancel(id: string, settings: options.CancelOptions = {}): Promise<void> {
    await search.cancel(this.http, id, settings);
  }

  /** Cancels the unfinished tasks that match all filters, or `all`, and returns their number. */
  cancelAll(
    settings: options.TaskFilters & options.CancelOptions & { all?: boolean },
  ): Promise<number> {
    return search.cancelAll(this.http, settings);
  }

  /** Submits tasks that run `after` each other, all or none, and returns their ids by name. */
  submitGraph<Name extends string>(
    tasks: Record<Name, options.GraphTask>,
    settings: { key?: string } = {},
  ): Promise<Record<Name, string>> {
    return workflows.submitGraph(this, tasks, settings);
  }

  /**
   * Sends a signal, also before the task waits for it. Another value throws `ConflictError`. So do
   * a signal that has timed out and a finished task.
   */
  signal(id: string, name: string, value?: unknown): Promise<void> {
    return workflows.signal(this, id, name, value);
  }

  /** Reads a task's steps, children, signals and sleeps, in the order of their latest change. */
  journal(id: string): Promise<records.JournalEntry[]> {
    return workflows.journal(this.http, id);
  }

  /** Reads a task and its descendants. */
  tree(id: string, { limit }: { limit?: number } = {}): Promise<records.TaskTree> {
    return workflows.tree(this.http, id, limit);
  }

  /**
   * Queues a dead letter, a cancelled task or a retrying one again, with all its attempts. With
   * `from`, a workflow forgets that step and whatever began after it, so that they run again.
   */
  async retry(id: string, settings: { from?: string }): Promise<void>;
  async retry(id: string): Promise<void>;
  async retry(id: string, settings?: { from?: string }): Promise<void> {
    await this.#command("POST", `/v1/tasks/${segment(id)}/retry`, { from: settings?.from });
  }

  /** Like `retry` from `step`, which gets `result` as JSON instead of running again. */
  supplyResult(id: string, step: string, result: unknown): Promise<void> {
    return workflows.supplyResult(this.http, id, step, result);
  }

  /** Retries the tasks that match all filters: without `state` or `paused`, only dead letters. */
  retryAll(filters: options.RetryFilters = {}): Promise<records.Retried> {
    return search.retryAll(this.http, filters);
  }

  /**
   * Deletes a task and all its descendants, and frees their idempotency keys. Throws
   * `ConflictError` if any of them is unfinished.
   */
  async remove(id: string, settings: options.RemoveOptions): Promise<void>;
  // Without this form, `ids.map(client.remove, client)` would not compile.
  async remove(id: string): Promise<void>;
  async remove(id: string, settings?: options.RemoveOptions): Promise<void> {
    await search.remove(this.http, id, settings?.tree);
  }

  /** Returns a session's handle, without a request. The settings travel with each message. */
  session(capability: string, name: string, settings: options.SessionSettings = {}): Session {
    return new Session(this, capability, name, settings);
  }

  /**
   * Iterates over the sessions, or those of a capability, or those whose name contains `search` in
   * any case. Pages are fetched as they are needed.
   */
  sessions(
    filters: { capability?: string; search?: string } = {},
  ): AsyncGenerator<records.SessionInfo, void> {
    const { capability, search } = filters;
    return this.http.pages("/v1/sessions", { capability, search }, "sessions", SESSION);
  }

  /** Lists the queues. A queue exists while it has tasks or is paused. */
  queues(): Promise<records.Queue[]> {
    return collect(this.http.pages("/v1/queues", {}, "queues", QUEUE));
  }

  /** Reads a queue's backlog. */
  async queue(name: string): Promise<records.Queue> {
    return this.#get(`/v1/queues/${segment(name)}`, QUEUE, this.http.scope());
  }

  /** Stops leasing a queue's tasks. Running attempts finish, and new tasks are still accepted. */
  async pauseQueue(name: string): Promise<void> {
    await this.#command("POST", `/v1/queues/${segment(name)}/pause`, this.http.scope());
  }

  /** Resumes a paused queue. */
  async resumeQueue(name: string): Promise<void> {
    await this.#command("POST", `/v1/queues/${segment(name)}/resume`, this.http.scope());
  }

  /** Creates a quota, or replaces its whole definition. */
  setQuota(name: string, settings: options.QuotaOptions): Promise<void> {
    return quotas.set(this.http, name, settings);
  }

  /** Lists the quotas, ordered by name. */
  quotas(): Promise<records.Quota[]> {
    return quotas.list(this.http);
  }

  /** Reads a quota. */
  async quota(name: string): Promise<records.Quota> {
    return quotas.get(this.http, name);
  }

  /** Removes a quota, if it exists. */
  async removeQuota(name: string): Promise<void> {
    await this.#command("DELETE", `/v1/quotas/${segment(name)}`, this.http.scope());
  }

  /**
   * Adds a schedule that submits a task at the times of `cron`. Adding the same definition again
   * changes nothing, and another one under the same name throws `ConflictError`. An expression that
   * is probably misread, such as a step of 90 minutes, emits a process warning.
   */
  addSchedule(
    name: string,
    cron: string,
    capability: string | readonly string[],
    input?: unknown,
    settings: options.ScheduleOptions = {},
  ): Promise<records.Schedule> {
    return addSchedule(this, { name, cron, capability, input }, settings);
  }

  /** Lists the schedules. */
  schedules(): Promise<records.Schedule[]> {
    return collect(this.http.pages("/v1/schedules", {}, "schedules", SCHEDULE));
  }

  /** Reads a schedule. */
  async schedule(name: string): Promise<records.Schedule> {
    return this.#get(`/v1/schedules/${segment(name)}`, SCHEDULE, this.http.scope());
  }

  /** Stops a schedule's firings. Those that fall into the pause are never submitted. */
  async pauseSchedule(name: string): Promise<void> {
    await this.#command("POST", `/v1/schedules/${segment(name)}/pause`, this.http.scope());
  }

  /** Continues a paused schedule with the next firing after now. */
  async resumeSchedule(name: string): Promise<void> {
    await this.#command("POST", `/v1/schedules/${segment(name)}/resume`, this.http.scope());
  }

  /** Removes a schedule. Its tasks stay. */
  async removeSchedule(name: string): Promise<void> {
    await this.#command("DELETE", `/v1/schedules/${segment(name)}`, this.http.scope());
  }

  /**
   * Calls an agent. A call that may have run is repeated only if it is `idempotent`. `timeoutMs` is
   * 10 seconds by default.
   */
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
    const request = this.#routedCall(capability, input, settings);
    return new ReplyStream(readReply(this.http, request));
  }

  #routedCall(
    capability: string | readonly string[],
    input: unknown,
    settings: options.CallOptions,
  ): Request {
    const [first = "", ...more] = [capability].flat();
    const { idempotent = false } = settings;
    const query = { capability: more, idempotent, ...callQuery(settings) };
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

  /** Lists the namespace's agents, or those that have a capability. */
  agents({ capability }: { capability?: string } = {}): Promise<records.Agent[]> {
    return collect(this.http.pages("/v1/agents", { capability }, "agents", AGENT));
  }

  /** Reads a swarm's members and leader. A swarm exists only while it has members. */
  async swarm(name: string): Promise<records.Swarm> {
    return this.#get(`/v1/swarms/${segment(name)}`, { members: [{}] }, this.http.scope());
  }

  /** Reads a swarm's leader. Returns `undefined` if it has no leader, or no members. */
  swarmLeader(name: string): Promise<records.SwarmLeader | undefined> {
    return swarms.leader(this.http, name);
  }

  /**
   * Iterates over a swarm's current leader and then each new one, with `undefined` while there is
   * none. It resumes at any node, and waits for as long as the cluster is unreachable.
   */
  watchSwarmLeader(
    name: string,
    { signal }: { signal?: AbortSignal } = {},
  ): AsyncGenerator<records.SwarmLeader | undefined, void> {
    return swarms.leaders(this.http, name, signal);
  }

  /** Calls a swarm's leader. A call that may have run is never repeated. */
  async callLeader(
    swarm: string,
    input?: unknown,
    settings: options.LeaderCallOptions = {},
  ): Promise<Payload> {
    const [path, query] = [
      `/v1/swarms/${segment(swarm)}/call`,
      { capability: settings.capability },
    ];
    return new Payload(await this.http.bytes(this.#call(path, input, query, settings)));
  }

  #call(path: string, input: unknown, query: Query, settings: options.WaitOptions): Request {
    const timeoutMs = timeLimit("timeoutMs", settings.timeoutMs) ?? 10_000;
    const body = encode(input);
    const request = { method: "POST", path, query: this.http.scope(query), ...body };
    return { ...request, timeoutMs, signal: settings.signal, call: true, repeatable: false };
  }

  /** Stores a blob in the client's namespace, and returns its SHA-256. */
  putBlob(data: Uint8Array): Promise<string> {
    // A token may lack `default`. Without a name, the upload is in the token's own namespaces.
    const query = this.http.scope();
    return putBlob(this.http, data, query.namespace === "default" ? {} : { query });
  }

  /** Fetches a blob and verifies it. */
  getBlob(sha256: string): Promise<Uint8Array> {
    return getBlob(this.http, sha256);
  }

  /** @internal */
  async store(data: Uint8Array, more?: Partial<Request>): Promise<Stored> {
    if (data.byteLength <= INLINE_BYTES_MAX) return toInline(data);

    // During an outage, a request with a large value fails as soon as one with a small value.
    const blob = await putBlob(this.http, data, { pausesMsMax: this.http.timeoutMs, ...more });
    return { blob, size: data.byteLength };
  }

  /** @internal */
  async load(payload: Stored, more?: Partial<Request>): Promise<Uint8Array> {
    return "blob" in payload ? getBlob(this.http, payload.blob, more) : fromInline(payload);
  }

  /** Reads a key. Returns `undefined` if the key does not exist. */
  get(key: string): Promise<Entry | undefined> {
    return keys.get(this.http, key);
  }

  /** Writes a key, and returns the revision. A false condition throws `ConflictError`. */
  put(key: string, value: unknown, settings: options.PutOptions = {}): Promise<string> {
    return keys.put(this.#keyWriter, key, value, settings);
  }

  /** Deletes a key, and returns whether it existed. */
  delete(key: string, settings: options.DeleteOptions = {}): Promise<boolean> {
    return keys.remove(this.#keyWriter, key, settings);
  }

  /** Lists all keys under a prefix, in order. */
  keys(prefix = ""): Promise<Listing> {
    return keys.list(this.http, prefix);
  }

  /** Runs a transaction, written in the API's JSON. */
  txn(
    compare: readonly object[],
    then: readonly object[],
    otherwise: readonly object[] = [],
  ): Promise<{ held: boolean; results: unknown[] }> {
    return keys.txn(this.#keyWriter, { compare, then, else: otherwise });
  }

  /**
   * Returns the changes to a key or prefix. The iterator resumes at any node, and waits for as long
   * as the cluster is unreachable.
   */
  watch(key: string, settings: options.WatchOptions = {}): Promise<AsyncGenerator<Change, void>> {
    return keys.watch(this.http, key, settings);
  }

  /** Reads a gossip key at one node. Returns `undefined` if the key has no value there. */
  gossipGet(key: string): Promise<GossipEntry | undefined> {
    return gossip.get(this.http, key);
  }

  /**
   * Writes a gossip key, in place of the node's values, or only of those read with `clock`.
   * Concurrent writes at other nodes become siblings. With `lww`, the last writer wins instead.
   */
  gossipPut(
    key: string,
    value: unknown,
    settings: options.GossipPutOptions = {},
  ): Promise<GossipWritten> {
    return gossip.put(this.http, key, value, settings);
  }

  /** Deletes a gossip key's values. `key` is one key, not a pattern, and need not exist. */
  gossipDelete(key: string, settings: options.GossipDeleteOptions = {}): Promise<GossipWritten> {
    return gossip.remove(this.http, key, settings);
  }

  /** Lists one node's gossip keys under a prefix, in order. */
  gossipKeys(prefix = ""): Promise<GossipEntry[]> {
    return gossip.list(this.http, prefix);
  }

  /**
   * Returns each new state of the gossip keys under a prefix; a deleted key has no `values`. Gossip
   * keys have no history, so changes in quick succession or during a failover may appear as one.
   */
  gossipWatch(
    prefix = "",
    settings: options.GossipWatchOptions = {},
  ): Promise<AsyncGenerator<GossipEntry, void>> {
    return gossip.watch(this.http, prefix, settings);
  }

  /** Grants a lease, and keeps it alive until it is released. The default TTL is 10 seconds. */
  lease(partitionKey: string, { ttlMs }: { ttlMs?: number } = {}): Promise<Lease> {
    return Lease.grant(this.http, partitionKey, ttlMs);
  }

  /**
   * Waits for a lock, and holds it until it is released. Waiters get the lock in order of arrival,
   * however long they wait, and also across a failover. `release` throws `LockLostError` if the lock
   * was lost meanwhile.
   *
   * In a workflow, take and release a lock inside one step. A step, child or wait while the handler
   * holds one pauses the run.
   */
  async lock(name: string, settings: options.LockOptions = {}): Promise<Lock> {
    const lock = await Lock.acquire(this.http, name, settings);
    return lock.holdWithoutBlock();
  }

  /** Like `lock`, but releases the lock when `body` ends. */
  async withLock<T>(
    name: string,
    body: (lock: Lock) => T | Promise<T>,
    settings: options.LockOptions = {},
  ): Promise<T> {
    const lock = await Lock.acquire(this.http, name, settings);
    return lock.holdDuring(() => body(lock));
  }
}

/** These routes take an idempotency key in the body, and refuse another one in the header. */
function hasOwnKey(path: string, body: unknown): boolean {
  const fields = Object(body) as Record<string, unknown>;
  if (path === "/v1/decisions") return Boolean(fields.key);
  return path === "/v1/tasks" && Boolean(fields.idempotency_key);
}
