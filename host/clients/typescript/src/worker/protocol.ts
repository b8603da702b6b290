/** The messages that a node sends to a worker. */

import type { JournalEntry } from "../records.js";
import type { Shape } from "../shape.js";
import type { Stored } from "../values.js";
import type { Turn } from "../workflow/host.js";

// The rate at which even a busy node takes events.
const EVENTS_PER_SECOND = 2_000;

export interface Agent {
  id: number;
  incarnation: number;
}

export interface Input {
  capabilities?: string[];
  input: Stored;
  content_type: string;
  trace: string;
  liars_max?: number;
}

export interface Grant {
  lease: { task: string; token: number; attempt: number; term_ms: number };
  spec: Input & {
    labels?: Record<string, string>;
    namespace?: string;
    queue?: string;
    session?: string;
    fairness_key?: string;
    timeouts?: { run_ms?: number };
  };
  /** For a turn, the whole state of its session, unless the worker must read it. */
  state?: Record<string, Stored>;
  /** The task's whole journal, unless the worker must read it. */
  journal?: JournalEntry[];
  /** Set by the worker if it has started this lease before, and so may have recorded steps. */
  isRepeat?: boolean;
}

export interface Call extends Input {
  id: string;
  attempt: number;
  deadline_ms: number;
  reply: boolean;
  swarm?: string;
  traceparent?: string;
}

export interface Work {
  leases: Grant[];
  calls: Call[];
  cancelled: string[];
}

export const AGENT: Shape = { id: "number", incarnation: "number" };
export const RENEWED: Shape = { term_ms: "number" };
export const WORK: Shape = {
  leases: [{ lease: { task: "string", token: "number", term_ms: "number" }, spec: { input: {} } }],
  calls: [{ id: "string", deadline_ms: "number", input: {} }],
  cancelled: ["string"],
};

export function turnOf({ spec, state }: Pick<Grant, "spec" | "state">): Turn | undefined {
  const { capabilities: [capability = ""] = [], session } = spec;
  return session === undefined ? undefined : { capability, session, state };
}

/** The time limits of a request with this many events. */
export function timeForEvents(
  count: number,
  timeoutMs: number,
): { graceMs: number; timeoutMs: number } {
  const graceMs = Math.floor(count / EVENTS_PER_SECOND) * 1_000;
  return { graceMs, timeoutMs: timeoutMs + graceMs };
}
