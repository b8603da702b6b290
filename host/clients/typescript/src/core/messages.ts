/** The messages to and from the core. The crate `quorate-bridge` specifies them. */

import type { Problem } from "../problems.js";
import type { Metrics } from "../records.js";

/** The start and the end of a part of a batch's data. */
export type Span = readonly [number, number];

export interface Settings {
  handlers: Record<string, { is_lenient: boolean; on_failure?: "pause" | "fail" }>;
  version?: string;
  service?: { registration: object; profile: object; drain_timeout_ms?: number };
}

export type RaisedKind =
  | "retryable"
  | "permanent"
  | "needs_repair"
  | "after_effect"
  | "bad_input"
  | "cancelled"
  | { retry_later: number }
  | { operation: number };

export interface Raised {
  kind: RaisedKind;
  summary: string;
  message?: string;
  /** The text for the log, if that is not the message. */
  details?: string;
  cause?: object;
}

export type Entry =
  | { step: { retries: number; backoff_ms?: number; is_interruptible: boolean; is_once: boolean } }
  | { child: { task: object; input: Span; is_detached: boolean } }
  | { send: { task: object; input: Span } }
  | { signal: { timeout_ms?: number } }
  | { sleep: number }
  | { code: { input: Span } }
  | "next_round"
  | "dependency"
  | "patch";

export type TryOutcome =
  { result: { data: Span; types?: string } } | { failure: Raised } | "cancelled";

export type StatePart = { value: string } | { last: [string, number] } | "keys";

export type Command =
  | "seen"
  | "drain"
  | "give_way"
  | { metrics: Metrics }
  | { check: { request: number; task: object; timeout_ms: number } }
  | { ask: { name: string; entry: Entry; is_eager?: boolean; lock?: string } }
  | { wait: { request: number; operations: number[]; is_race?: boolean; lock?: string } }
  | { withdraw: number }
  | { set_aside: number }
  | "quiet"
  | { end_try: { step: number; outcome: TryOutcome } }
  | { fail: Raised }
  | { inspect: { request: number } }
  | { emit: { try?: number; data: Span } }
  | { read: { request: number; part: StatePart } }
  | { set: { key: string; data?: Span } }
  | { set_appended: { key: string; data: Span } }
  | { save: number }
  | { output: Span }
  | { await_space: number }
  | { progress: { done_ppm: number; note: string } }
  | { return: { result: Span } | { failure: Raised } }
  | "end";

export interface Start {
  type: "start";
  job: number;
  id: string;
  capability: string;
  input: Span;
  content_type: string;
  attempt: number;
  traceparent?: string;
  swarm?: string;
  token?: number;
  key_prefix?: string;
  namespace?: string;
  labels?: Record<string, string>;
  fairness_key?: string;
  session?: string;
}

export interface Stop {
  type: "stop";
  job: number;
  is_cancelled?: boolean;
  is_timeout?: boolean;
  error?: string;
}

export interface Delivery {
  operation: number;
  data?: Span;
  types?: string;
  task?: string;
  failure?: "step" | "child" | "refusal";
  error?: string;
  is_permanent?: boolean;
  is_recorded?: boolean;
  cause?: Span;
}

export interface Interrupted {
  type: "interrupted";
  job: number;
  request: number;
  message: string;
  events?: Span;
  in_doubt: string[];
  is_old?: boolean;
}

export type WorkflowNews =
  | { type: "try"; job: number; step: number; try: number }
  | { type: "abort_try" | "cancel_try"; job: number; step: number }
  | { type: "outcomes"; job: number; request: number; outcomes: Delivery[] }
  | Interrupted;

/** The answer to a `read`, a `save`, an `await_space` or an `inspect`. */
export interface Answer {
  type: "value" | "done" | "journal";
  job: number;
  request: number;
  data?: Span;
  error?: string;
  entries?: Record<string, [kind: string, seq: number]>;
}

export interface Checked {
  type: "checked";
  request: number;
  mismatch?: string;
  is_about_events?: boolean;
}

export interface Log {
  type: "log";
  level: "debug" | "info" | "warning" | "report";
  subject: string;
  message: string;
  reason: string;
}

export interface Exited {
  type: "exited";
  error?: string;
  problem?: Problem;
}

export type JobNews = Stop | WorkflowNews | Answer;
export type News = Start | JobNews | Checked | Log | Exited | { type: "ping" } | { type: "registered" };

/** The bytes of a span, which share the batch's memory. */
export function bytesOf(data: Uint8Array, [start, end]: Span): Buffer {
  return Buffer.from(data.buffer, data.byteOffset + start, end - start);
}
