/** The API's records, with its field names. Times are microseconds since 1970. */

import type { QuotaOptions, StoredAmounts } from "./options.js";
import type { RunSummary, Stored, TaskState, Waiting, WorkflowSummary } from "./values.js";

/** Why a task waits, and where and why its attempts ran. */
export interface Explanation {
  task: string;
  /** The reason for which the task is not running, if it waits. */
  waits?: string | null;
  /** The balancer's choice for each of the latest attempts. `ended` is the attempt's outcome. */
  decisions: { agent: number; token: number; at: number; policy: string; ended?: string | null }[];
  /** The failure policy's decision after each failed attempt. */
  recoveries?: { token: number; policy: string; actions: string[]; delay_ms?: number | null }[];
  /** Whether the task may have crashed a worker. */
  suspected?: boolean;
  run?: RunSummary;
  trace: string;
}

/** The outcome of `retryAll`. */
export interface Retried {
  count: number;
  /** The matching tasks that were not retried, because their deadline has passed. */
  skipped: number;
}

export type EntryKind = "step" | "child" | "signal" | "sleep" | "dependency" | "cancel";

/** An entry of a task's journal. Once it has `settled`, it may have a `value` or an `error`. */
export interface JournalEntry {
  name: string;
  kind: EntryKind;
  /** The position of the entry's latest change. */
  seq: number;
  created: number;
  settled?: number;
  value?: Stored;
  /** What a step's JSON alone would lose, in the notation of the library that recorded it. */
  types?: string;
  error?: string;
  timed_out?: boolean;
  /** The child or the dependency. */
  task?: string;
  /** The end of the sleep, the timeout or the grace period. */
  due?: number;
}

/** A task and its descendants, depth first. */
export interface TaskTree {
  tasks: {
    id: string;
    depth: number;
    state: TaskState;
    capabilities: string[];
    created: number;
    finished?: number;
    error?: string;
    workflow?: WorkflowSummary;
    waiting?: Waiting;
  }[];
  /** Whether the limit left tasks out. */
  truncated: boolean;
}

/** What a session's current turn is doing. */
export type SessionStatus =
  "idle" | "queued" | "running" | "waiting" | "retrying" | "paused" | "stopping";

/** A session's settings, sizes and turns. */
export interface SessionInfo {
  namespace: string;
  capability: string;
  name: string;
  created: number;
  /** The time at which a turn last ended. */
  active: number;
  /** Absent if the session never expires. */
  idle_ms?: number;
  /** 0 if the events last as long as the session. */
  events_ms: number;
  state_keys: number;
  state_bytes: number;
  ended_turns: number;
  /** The unfinished turns, including the current one and delayed ones. */
  open_turns: number;
  status: SessionStatus;
  /** The turn at the head of the line. */
  current?: string;
  /** The events after this offset belong to turns that have not ended. */
  offset: number;
  /** The signals that the current turn awaits, if any. A listing omits them. */
  awaits?: string[];
  /** The latest 50 ended turns whose events are kept, and the next 50. A listing omits them. */
  turns?: { task: string; state: TaskState; at: number; error?: string }[];
}

/** A credential with which a browser can use one session. */
export interface SessionTicket {
  /** The secret, which its holder sends as a bearer token. */
  token: string;
  /** The time at which the ticket ends, in microseconds since 1970. */
  expires: number;
}

/** A queue's backlog. */
export interface Queue {
  name: string;
  namespace: string;
  paused: boolean;
  /** The tasks that are queued or retrying. */
  depth: number;
  /** The part of `depth` that may not start yet. */
  delayed: number;
  /** The running tasks, plus those that could start soon. */
  demand: number;
  counts: Partial<Record<TaskState, number>>;
  oldest_age_ms: number | null;
}

/** A quota's definition and usage. */
export interface Quota {
  name: string;
  namespace: string;
  quota: QuotaOptions;
  /** The tasks that the quota covers now. For a pattern, the sums over all matching keys. */
  usage: {
    running: number;
    waiting: number;
    /** The namespace's records of each capped kind. Absent without caps. */
    stored?: StoredAmounts;
  };
}

/**
 * The treatment of a schedule's firing while the previous task is unfinished: `allow` it, `skip`
 * it, `queue` it until that task has finished, or `cancel` that task.
 */
export type Overlap = "allow" | "skip" | "queue" | "cancel";

/** A schedule, with its firings so far. */
export interface Schedule {
  name: string;
  namespace: string;
  cron: string;
  time_zone: string;
  paused: boolean;
  overlap: Overlap;
  /** The fields of the tasks that the schedule submits. */
  task: Record<string, unknown>;
  created: number;
  fired: number;
  next: number | null;
  last: number | null;
  last_task: string | null;
  last_missed: number | null;
}

/** Returns a schedule's overlap rule. */
export function overlapOf(schedule: Schedule): Overlap {
  return schedule.overlap;
}

/** Numbers by name. A value that is not finite is reported, and read back, as `null`. */
export type Metrics = Record<string, number | null>;

/** A hosted agent or a worker. */
export interface Agent {
  id: number;
  /** Such as `up`. */
  status: string;
  spec: { name: string; namespace: string; capabilities: string[]; slots: number; hosted: boolean };
  labels?: Record<string, string>;
  /** The worker's `version`, and the number of unfinished runs that are tied to that. */
  version?: string;
  version_runs?: number;
  /** Absent if it is 1. */
  weight?: number;
  metrics?: Metrics;
  /** Policies treat metrics older than 10 seconds as stale. */
  metrics_age_ms?: number;
}

/** A swarm's leader. Pass the fencing `token` to the resource that only the leader may change. */
export interface SwarmLeader {
  agent: number;
  name: string;
  incarnation: number;
  token: number;
  since: number;
}

/** A swarm's members. `leader` is null while no member is up. */
export interface Swarm {
  name: string;
  namespace: string;
  leader: SwarmLeader | null;
  members: { id: number; name: string; node: number; hosted: boolean; status: string }[];
}
