/** Replays waiting and paused runs against a worker's handlers, without any step or write. */

import type { Client } from "../client.js";
import type { Checked } from "../core/messages.js";
import { hasKind } from "../problems.js";
import type { Task } from "../values.js";
import type { ReplayProblem } from "../workflow/api.js";
import type { Logger } from "./dispatcher.js";
import { type Handlers, handlerSettings } from "./handlers.js";
import { Runner } from "./runner.js";

// The runs that are replayed at a time.
const RUNS_MAX = 16;

interface Listed {
  task: Task;
  capability: string;
}

export async function checkReplay(
  client: Client,
  handlers: Handlers,
  logger: Logger,
  timeoutMs: number,
): Promise<ReplayProblem[]> {
  const runs = await listRuns(client, handlers);
  if (runs.length === 0) return [];

  const pending = new Map<number, (verdict: Checked) => void>();
  const onChecked = (verdict: Checked) => pending.get(verdict.request)?.(verdict);
  const runner = new Runner(client.http.config, handlers, logger, { onChecked });

  const problems: ReplayProblem[] = [];
  const left = runs.entries();
  const checkTheRest = async () => {
    for (const [request, { task, capability }] of left) {
      const checked = new Promise<Checked>((resolve) => pending.set(request, resolve));
      runner.send({ check: { request, task, timeout_ms: timeoutMs } });

      const verdict = await checked;
      if (verdict.mismatch === undefined || !(await stillHolds(client, task, verdict))) continue;
      problems.push({ id: task.id, capability, reason: verdict.mismatch });
    }
  };

  const checks = Promise.all(Array.from({ length: RUNS_MAX }, checkTheRest));
  await runner.run({ handlers: handlerSettings(handlers) }, Promise.allSettled([checks]));
  await checks;
  return problems.sort((one, other) => one.id.localeCompare(other.id));
}

async function listRuns(client: Client, handlers: Handlers): Promise<Listed[]> {
  const runs = new Map<string, Listed>();
  for (const state of ["queued", "retrying"] as const) {
    for (const capability of handlers.keys()) {
      for await (const task of client.tasks({ state, capability })) {
        const hasBegun = task.attempts > 0 && task.workflow?.entries;
        const served = (task.spec.capabilities as string[]).find((name) => handlers.has(name));
        if (hasBegun) runs.set(task.id, { task, capability: served ?? capability });
      }
    }
  }
  return [...runs.values()];
}

/** The task may have been removed, or have woken up, since it was listed. */
async function stillHolds(client: Client, listed: Task, verdict: Checked): Promise<boolean> {
  try {
    const { waiting, attempts } = await client.task(listed.id);
    return !verdict.is_about_events || (waiting !== undefined && attempts === listed.attempts);
  } catch (error) {
    if (hasKind(error, "not-found")) return false;
    throw error;
  }
}
