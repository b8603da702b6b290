/** Lists, retries and cancels the tasks that match filters, and removes tasks. */

import { duration, invalid, noOtherOptions } from "./checks.js";
import type { CancelOptions, RetryFilters, TaskFilters, TaskListOptions } from "./options.js";
import type { Retried } from "./records.js";
import { TASK } from "./shared-waits.js";
import { type Query, segment, type Transport } from "./transport.js";
import type { Task } from "./values.js";

// A node gives a running task three seconds to show whether it has begun a step.
const CANCEL_WAIT_MS = 4_000;

/** A filter that is misspelled or of the wrong type is an error, because it would select all tasks. */
function queryOf(method: string, filters: TaskFilters): Query {
  if (typeof filters !== "object") throw invalid("filters", "an object", filters);
  const { state, queue, labels = {}, capability, ...others } = filters;
  noOtherOptions(method, others);
  if (Object.prototype.toString.call(labels) !== "[object Object]") {
    throw invalid("labels", "a plain object", labels);
  }
  const label = Object.entries(labels).map(([name, value]) => {
    if (value === null) return name;
    if (typeof value === "string") return `${name}=${value}`;
    throw invalid(`labels.${name}`, "a string, or null for any value", value);
  });
  return { state, queue, label, capability };
}

function queryWithPaused(method: string, filters: RetryFilters): Query {
  if (typeof filters !== "object") throw invalid("filters", "an object", filters);
  const { paused = false, ...others } = filters;
  if (typeof paused !== "boolean") throw invalid("paused", "a boolean", paused);
  return { ...queryOf(method, others), paused: paused || undefined };
}

export async function* list(http: Transport, options: TaskListOptions): AsyncGenerator<Task, void> {
  const { key, newest, roots, waiting, limit = Infinity, ...filters } = options;
  if (!(limit === Infinity || (Number.isInteger(limit) && limit >= 0))) {
    throw invalid("limit", "a whole number", limit);
  }
  if (typeof (waiting ?? false) !== "boolean") throw invalid("waiting", "a boolean", waiting);

  const query = {
    ...queryWithPaused("tasks", filters),
    order: newest ? "newest" : undefined,
    roots: roots || undefined,
    waiting,
    idempotency_key: key,
  };
  if (limit > 0) yield* http.pages<Task>("/v1/tasks", query, "tasks", TASK, { limit });
}

/** To a node, no grace period means no time limit, and 0 means no compensation. */
function graceOf({ graceMs }: CancelOptions): Query {
  return { grace_ms: duration("graceMs", graceMs) };
}

export async function cancel(http: Transport, id: string, settings: CancelOptions): Promise<void> {
  const path = `/v1/tasks/${segment(id)}/cancel`;
  const query = graceOf(settings);
  await http.command({ method: "POST", path, query, once: true, graceMs: CANCEL_WAIT_MS });
}

export async function cancelAll(
  http: Transport,
  { graceMs, all, ...filters }: TaskFilters & CancelOptions & { all?: boolean },
): Promise<number> {
  const selection = { ...queryOf("cancelAll", filters), all: all || undefined };
  const query = http.scope({ ...selection, ...graceOf({ graceMs }) });
  const request = { method: "POST", path: "/v1/tasks:cancel", query, once: true, waitMs: 10_000 };
  return (await http.json<{ count: number }>({ ...request, shape: { count: "number" } })).count;
}

export async function retryAll(http: Transport, filters: RetryFilters): Promise<Retried> {
  const query = http.scope(queryWithPaused("retryAll", filters));
  // The node walks all shards before it answers.
  const request = { method: "POST", path: "/v1/tasks:retry", query, once: true, waitMs: 10_000 };
  return http.json({ ...request, shape: { count: "number", skipped: "number" } });
}

export async function remove(http: Transport, id: string, tree = true): Promise<void> {
  if (typeof tree !== "boolean") throw invalid("tree", "a boolean", tree);

  const path = `/v1/tasks/${segment(id)}`;
  const query = tree ? {} : { tree };
  await http.command({ method: "DELETE", path, query, once: true, waitMs: 10_000 });
}
