/** Replays waiting and paused runs against a worker's handlers, without any step or write. */

import type { Client } from "../client.js";
import { compareEvents } from "../events/comparison.js";
import { checkProgress } from "../job.js";
import { hasKind } from "../problems.js";
import { waitAtMost } from "../time.js";
import { ofTask } from "../trace.js";
import type { Task } from "../values.js";
import type { ReplayProblem } from "../workflow/api.js";
import { Replayed } from "../workflow/divergence.js";
import { Handlers, type Registered } from "./handlers.js";
import { Link } from "./link.js";
import { Output } from "./output.js";
import { type Grant, turnOf } from "./protocol.js";
import { Stalls } from "./stalls.js";

// The runs that are replayed at a time.
const RUNS_MAX = 16;

interface Finding {
  reason: string;
  /** Whether it rests on the count of events that the run had when it was listed. */
  isAboutEvents?: boolean;
}

export async function checkReplay(
  client: Client,
  byCapability: ReadonlyMap<string, Registered>,
  logger: { warn(message: string): void },
  timeoutMs: number,
): Promise<ReplayProblem[]> {
  const runs = new Map<string, Task>();
  for (const state of ["queued", "retrying"] as const) {
    for (const capability of byCapability.keys()) {
      for await (const task of client.tasks({ state, capability })) {
        if (task.attempts > 0 && task.workflow?.entries) runs.set(task.id, task);
      }
    }
  }

  const stalls = new Stalls(() => false);
  const handlers = new Handlers(new Link(client, stalls, logger), byCapability);
  const problems: ReplayProblem[] = [];
  const left = runs.values();
  const checkTheRest = async () => {
    for (const task of left) {
      const finding = await replay(handlers, task, timeoutMs);
      if (!finding || !(await stillHolds(client, task, finding))) continue;
      const capability = handlers.capabilityOf(specOf(task)) ?? "";
      problems.push({ id: task.id, capability, reason: finding.reason });
    }
  };
  try {
    await Promise.all(Array.from({ length: RUNS_MAX }, checkTheRest));
  } finally {
    stalls.close();
  }
  return problems.sort((one, other) => one.id.localeCompare(other.id));
}

function specOf(task: Task): Grant["spec"] {
  return task.spec as unknown as Grant["spec"];
}

async function replay(
  handlers: Handlers,
  task: Task,
  timeoutMs: number,
): Promise<Finding | undefined> {
  const spec = specOf(task);
  const job = new AbortController();
  // No lease has the token 0, so the cluster would refuse any write.
  const held = { token: 0, attempt: task.attempts + 1 };
  const facts = {
    ...held,
    id: task.id,
    traceparent: ofTask(spec.trace, task.id, 0),
    signal: job.signal,
    labels: spec.labels ?? {},
    fairnessKey: spec.fairness_key,
    progress: checkProgress,
  };
  const lose = (reason: unknown) => job.abort(reason);
  const turn = turnOf({ spec });
  const places: number[] = [];
  const lease = {
    ...held,
    task: task.id,
    trace: spec.trace,
    lose,
    turn,
    failureMode: handlers.failureModeOf(spec),
    isCheck: true,
    onCheckedEvent: (place: number) => void places.push(place),
  };

  const ended = handlers.run(spec, facts, new Output("task", undefined), lease).then(
    () => ({ finding: undefined }),
    (error: unknown) => ({ finding: findingOf(task, error, places) }),
  );
  const outcome = await waitAtMost(timeoutMs, ended);
  if (outcome) return outcome.finding;

  job.abort();
  return { reason: `the replay did not reach the end of the journal within ${timeoutMs} ms` };
}

function findingOf(task: Task, end: unknown, places: readonly number[]): Finding | undefined {
  if (!(end instanceof Replayed)) {
    return { reason: end instanceof Error ? end.message : String(end) };
  }

  // Only a suspension stores every event that the handler has emitted.
  const reason = task.waiting && task.run && compareEvents(places, end.entries, task.run);
  return reason ? { reason, isAboutEvents: true } : undefined;
}

/** The task may have been removed, or have woken up, since it was listed. */
async function stillHolds(client: Client, listed: Task, finding: Finding): Promise<boolean> {
  try {
    const { waiting, attempts } = await client.task(listed.id);
    return !finding.isAboutEvents || (waiting !== undefined && attempts === listed.attempts);
  } catch (error) {
    if (hasKind(error, "not-found")) return false;
    throw error;
  }
}
