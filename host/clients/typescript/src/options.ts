/** The options of the client and the worker. */

import type { Metrics, Overlap } from "./records.js";
import type { Schema } from "./schema.js";
import type { TaskState } from "./values.js";

/** Omitted settings come from the CLI's variables, and then from its context file. */
export interface ClientOptions {
  /** Node URLs, as a list or separated by commas. */
  url?: string | readonly string[];
  token?: string;
  /** The path of a file with the token. Like `caCert`, it may be replaced while the client runs. */
  tokenFile?: string;
  /** The path of a PEM file with the only certificates to trust, such as a node's `ca.pem`. */
  caCert?: string;
  namespace?: string;
  /** The time for one request, including failovers. The default is 30 seconds. */
  timeoutMs?: number;
}

/** What becomes of a run that keeps failing: it pauses, or it ends as a dead letter. */
export type OnFailure = "pause" | "fail";

export interface WorkerOptions extends ClientOptions {
  /** The agent's name. Each process needs its own, which the default is. */
  name?: string;
  /**
   * Names this build of the code, in 1 to 128 bytes. A run stays with its version while a worker has
   * that, and another version resumes paused runs.
   *
   * The default is a hash of the handlers, of the files that create the worker and add them, and of
   * the files that those import, apart from packages in `node_modules`.
   */
  version?: string;
  /** The default for this worker's handlers. See {@link TaskOptions.onFailure}. */
  onFailure?: OnFailure;
  /** The worker runs up to this many tasks, and as many calls. The default is 1. */
  concurrency?: number;
  /** The queues to take tasks from. The default is all. */
  queues?: readonly string[];
  swarms?: readonly string[];
  /** Whether the worker answers calls. The default is true. */
  calls?: boolean;
  /** Makes the worker a standby for the agent of this name. */
  standbyFor?: string;
  /** The labels that the balancer sees, such as `{ zone: "a" }`. A worker has at most 32. */
  labels?: Record<string, string>;
  /** The worker's share of work under weighted policies, from 0 to 1,000,000. The default is 1. */
  weight?: number;
  /**
   * Returns the metrics that the balancer sees. It is called about once a second, and must not
   * block the event loop. While it fails, nothing is reported.
   *
   * A worker has at most 16 metrics. If the function fails or a node refuses a report, the worker
   * logs each kind of failure once and keeps serving. Its last metrics become stale after 10
   * seconds.
   */
  metrics?: () => Metrics | PromiseLike<Metrics>;
  /**
   * The time that running jobs get to finish at shutdown. The default is ten minutes. The worker
   * stays longer while the cluster has no space for the result of a step.
   */
  drainTimeoutMs?: number;
  /** Receives warnings. The default is `console`. */
  logger?: { warn(message: string): void };
}

export interface SubmitOptions {
  /** The idempotency key. */
  key?: string;
  queue?: string;
  priority?: number;
  /** Within a priority, each key, such as a tenant's name, gets its share of the slots. */
  fairnessKey?: string;
  /** Sends tasks with the same key to the same agent, if the policy supports it. */
  routingKey?: string;
  /** An estimate of the effort for the balancer: a whole number below 2^32, in any unit. */
  cost?: number;
  labels?: Record<string, string>;
  delayMs?: number;
  notBefore?: Date;
  deadline?: Date;
  attempts?: number;
  backoffMs?: number;
  backoffMaxMs?: number;
  queueTimeoutMs?: number;
  startTimeoutMs?: number;
  runTimeoutMs?: number;
  heartbeatTimeoutMs?: number;
  /** Any other task fields of the API. */
  fields?: Record<string, unknown>;
}

export interface StepOptions {
  /** Further runs if the step throws. The default is the handler's `stepRetries`. */
  retries?: number;
  /** The pause before the first retry, which then doubles. The default is 1 second. */
  backoffMs?: number;
  /** Fails a run that takes longer. The function gets an `AbortSignal` that aborts at that time. */
  timeoutMs?: number;
  /**
   * Lets a Stop or a graceful cancel abort the step at once. The function gets an `AbortSignal` for
   * that, and `CancelledError.events` has what it had emitted.
   */
  interruptible?: boolean;
  /**
   * Calls the function at most once. Any end other than a result or its own `PermanentError` pauses
   * the run, until an operator runs the step again or supplies its result.
   */
  once?: boolean;
}

/** The options of `job.runCode`. `retries`, `backoffMs` and `timeoutMs` apply to each tool call. */
export interface CodeOptions extends Pick<StepOptions, "retries" | "backoffMs" | "timeoutMs"> {
  language: "javascript" | "python";
  /**
   * The code's global async functions. Their arguments are any JSON that the code chooses, and
   * Python's keyword arguments are refused. By default a call has three retries, or the handler's
   * `stepRetries` if that is more. A failed call throws `ToolError` in the code, which has the message
   * of a `PermanentError`, and hides that of any other error.
   */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any
  tools?: Record<string, (...args: any[]) => unknown>;
  /**
   * The tools whose calls each wait for a signal of their own, which only `true` approves. An event of
   * the type `approval` has the `signal`, the `tool`, its `args` and its `keywords`.
   */
  approve?: readonly string[];
  /** The tools whose calls are steps with `once`. */
  once?: readonly string[];
}

/** The options of a handler. */
export interface TaskOptions {
  /**
   * Stops a replay that diverges from its journal, before any new work. The default is true. With
   * `false` the replay goes on after a warning, and may repeat an effect or skip a signal.
   */
  strict?: boolean;
  /** The `retries` of the steps that set none. The default is 0. */
  stepRetries?: number;
  /**
   * By default, a turn that fails, or a task that has begun a step, child or wait, is retried for ten
   * minutes and then paused, unless the handler throws its own `PermanentError`. Any other task
   * becomes a dead letter after its attempts. `"pause"` and `"fail"` choose one way for all of them.
   */
  onFailure?: OnFailure;
}

/**
 * A child has its parent's queue and priority by default. Its name takes the place of a key. It has
 * its parent's fairness key, and may name one only if the parent has none.
 */
export interface SpawnOptions extends Omit<SubmitOptions, "key"> {
  /** Lets the child outlive its parent. */
  detached?: boolean;
}

/** The options of a session's handler. */
export interface SessionOptions<Message = unknown> extends TaskOptions {
  /** Validates and converts each message. A mismatch fails the turn without another attempt. */
  schema?: Schema<Message>;
}

/** An omitted setting stays as it is. */
export interface SessionSettings {
  /** Deletes the session after this time without an unfinished turn. The default, 0, is never. */
  idleExpiryMs?: number;
  /** The time for which events are kept: at least a second, or 0, the default, for as long as the session. */
  eventRetentionMs?: number;
}

/** Selects the end of a list in a session's state. */
export interface LastOptions {
  /** The most items to return. */
  last: number;
}

/** The options of the turn that `job.send` starts. The send's name takes the place of a key. */
export type SendOptions = Omit<SubmitOptions, "key">;

export interface EventsOptions {
  /** The offset to start after. The default, 0, starts at the oldest event that is kept. */
  after?: number;
  /** With `false`, the iteration ends after the latest event. */
  follow?: boolean;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

export interface SessionEventsOptions extends EventsOptions {
  /** Starts with this many ended turns, up to 40. `after` overrides it. */
  lastTurns?: number;
}

export interface TicketOptions {
  /** The ticket's lifetime, in milliseconds or like `"15m"`: an hour by default, and a day at most. */
  ttl?: number | string;
  /**
   * The requests that the holder may make. The default is `["events"]`. `"queued"` needs `"events"`,
   * and shows the messages of unfinished turns from any sender.
   */
  allow?: readonly ("events" | "queued" | "send" | "stop")[];
  /** The names of the signals that the holder may send, up to 16. */
  signals?: readonly string[];
}

export interface GraphTask extends Omit<SubmitOptions, "key"> {
  capability: string | readonly string[];
  /** A task with no input and exactly one dependency gets that task's result. */
  input?: unknown;
  /** The names of the tasks that must complete first. */
  after?: string | readonly string[];
}

export interface CancelOptions {
  /** Limits the time that a workflow gets to compensate. With 0, it ends at once. */
  graceMs?: number;
}

export interface RemoveOptions {
  /** `false` keeps the task's descendants. */
  tree?: boolean;
}

export interface WaitOptions {
  timeoutMs?: number;
  signal?: AbortSignal;
}

export interface FollowOptions extends WaitOptions {
  /** Goes on when the output starts over. A chunk with the `offset` 0 then voids the earlier ones. */
  restarts?: boolean;
}

export interface CallOptions extends WaitOptions {
  /** Allows a repeat even if the call may already have run. */
  idempotent?: boolean;
  /** Sends calls with the same key to the same agent, if the policy supports it. */
  routingKey?: string;
  /** Another name for `routingKey`. */
  key?: string;
  /** The labels that the balancer sees. */
  labels?: Record<string, string>;
  /** An estimate of the effort for the balancer: a whole number below 2^32, in any unit. */
  cost?: number;
}

export interface BroadcastOptions extends WaitOptions {
  /** Chooses the members' handler. A member with several needs it. */
  capability?: string;
  /** Gathers the members' replies until the timeout. */
  replies?: boolean;
  /** Gathers only this many successful replies. */
  first?: number;
}

export interface DeleteOptions {
  ifVersion?: number;
  ifModified?: string;
}

export interface PutOptions extends DeleteOptions {
  ifAbsent?: boolean;
  lease?: { readonly id: string };
}

export interface WatchOptions {
  prefix?: boolean;
  /** The revision to start after. The default is now. */
  after?: string;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

export interface LockOptions extends WaitOptions {
  /** The lock is released this long after the last keepalive. The default is 10 seconds. */
  ttlMs?: number;
}

/** A task must match all the filters. */
export interface TaskFilters {
  state?: TaskState;
  queue?: string;
  /** The labels that a task has. The value `null` matches any value. */
  labels?: Record<string, string | null>;
  /** The capabilities that a task requires, possibly among others. */
  capability?: string | readonly string[];
}

export interface RetryFilters extends TaskFilters {
  /** Selects only the runs that have paused after a failure. */
  paused?: boolean;
}

export interface TaskListOptions extends RetryFilters {
  /** Finds the task that was submitted with this idempotency key. */
  key?: string;
  /** Leaves out the children of other tasks. */
  roots?: boolean;
  /**
   * `true` selects the tasks that wait for a signal, child, sleep or dependency, whose state is
   * `queued`. `false` leaves them out.
   */
  waiting?: boolean;
  /** Starts with the latest submission. The default order is by id. */
  newest?: boolean;
  /** The number of tasks in all. The default is no limit. */
  limit?: number;
}

/** A schedule's own options, and those of the tasks that it submits. */
export interface ScheduleOptions extends Omit<
  SubmitOptions,
  "key" | "delayMs" | "notBefore" | "deadline"
> {
  /** An IANA name, such as `Europe/Berlin`. The default is UTC. */
  timeZone?: string;
  paused?: boolean;
  /** The default is `allow`. */
  overlap?: Overlap;
}

/** A quota's definition. Without `queue` and `key`, the quota covers the whole namespace. */
export interface QuotaOptions {
  queue?: string;
  /** A fairness key, or a prefix followed by `*`. Each matching key has its own allowance. */
  key?: string;
  /** The most tasks that may be leased at once. */
  running?: number;
  /** The most unfinished tasks without a lease. Further submissions get 429. */
  waiting?: number;
  /** The rate at which attempts may start, such as `20/s` or `500/10m`. */
  rate?: string;
  /** The most starts at once under `rate`. The default is those of 100 ms, and at least 1. */
  burst?: number;
  /** A key's share of the slots, from 1 to 1,000. The default is 1. */
  weight?: number;
  /** Runs a key's tasks one at a time, in the order of their submission. */
  ordered?: boolean;
  /** Caps on the records of a whole namespace, each at least 1. */
  stored?: StoredAmounts;
}

/**
 * Amounts of the records that a namespace stores: its caps, or its usage under them. The names are
 * those of the API, so that a definition that was read can be set again.
 */
export interface StoredAmounts {
  /** Keys in the key-value store. */
  keys?: number;
  /** The bytes of those keys, of locks and elections, and of their values. */
  key_bytes?: number;
  /** Leases in the key-value store. */
  leases?: number;
  /** Locks and elections that are held. */
  locks?: number;
  /** The idempotency keys of recent writes, apart from those that tasks carry. */
  idempotency_keys?: number;
  schedules?: number;
  swarms?: number;
  deployments?: number;
  /** The bytes of the blobs that the namespace refers to. */
  blob_bytes?: number;
}

export interface GossipDeleteOptions {
  /** Affects only the values that were read with this clock. */
  clock?: string;
}

export interface GossipPutOptions extends GossipDeleteOptions {
  /** Last writer wins: replaces all values without a clock. */
  lww?: boolean;
  /** The value expires after this time. */
  ttlMs?: number;
}

export interface GossipWatchOptions {
  /** Starts with all existing keys. */
  initial?: boolean;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

export interface LeaderCallOptions extends WaitOptions {
  /** Chooses the leader's handler. A leader with several needs it. */
  capability?: string;
}
