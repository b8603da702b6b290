/** Tells a caller that waits for a task why the task does not end. */

import { TASK } from "./shared-waits.js";
import { segment, type Transport } from "./transport.js";
import type { Task } from "./values.js";
import { emitWarning } from "./warnings.js";
import { tree } from "./workflow-requests.js";

const PERIOD_MS = 2_000;
// The tasks that are read in one period. Any others get their turn in the next ones.
const TASKS_PER_PERIOD = 16;
// The time for one diagnosis, which must not delay the error of a timeout for long.
const TIMEOUT_MS = 1_000;
const TREE_TASKS_MAX = 100;

/** Returns what is wrong with a task or its children, or `undefined` if nothing is known to be. */
export async function diagnose(http: Transport, id: string): Promise<string | undefined> {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const read = (task: string) => {
    const path = `/v1/tasks/${segment(task)}`;
    return http.json<Task>({ method: "GET", path, signal, shape: TASK, untraced: true });
  };

  try {
    const task = await read(id);
    const trouble = troubleOf(task);
    if (trouble || !task.waiting) return trouble;

    const { tasks } = await tree(http, id, TREE_TASKS_MAX, signal);
    const child = tasks.find(({ depth, state }) => depth > 0 && state === "retrying");
    const ofChild = child && troubleOf(await read(child.id));
    return ofChild && `waits for task ${child.id}, which ${ofChild}`;
  } catch {
    // The wait itself reports an outage or a missing task.
    return undefined;
  }
}

function troubleOf({ state, error = "", failures, run }: Task): string | undefined {
  if (state === "completed" || state === "dead-letter" || state === "cancelled") return undefined;

  const [reason] = error.split("\n");
  if (run?.paused) return `is paused: ${reason}`;
  if (run?.failing) return `is failing in the step "${run.failing.step}": ${run.failing.error}`;
  return failures > 0 && reason ? `is failing: ${reason}` : undefined;
}

/** Reports the failure of each awaited task once, as a process warning. */
export class FailureWatch {
  // The waits whose task has not been reported, with the one that was read longest ago first.
  readonly #watched = new Set<{ id: string }>();
  // Whether a check is due or in progress.
  #isScheduled = false;

  constructor(private readonly http: Transport) {}

  /** Watches a task until the result is called. */
  watch(id: string): () => void {
    const wait = { id };
    this.#watched.add(wait);
    this.#schedule();
    return () => void this.#watched.delete(wait);
  }

  #schedule(): void {
    if (this.#isScheduled || this.#watched.size === 0) return;

    this.#isScheduled = true;
    setTimeout(() => void this.#check(), PERIOD_MS).unref();
  }

  async #check(): Promise<void> {
    for (const wait of [...this.#watched].slice(0, TASKS_PER_PERIOD)) {
      const trouble = this.#watched.has(wait) && (await diagnose(this.http, wait.id));
      if (!this.#watched.delete(wait)) continue;

      if (trouble) this.#report(wait.id, trouble);
      else this.#watched.add(wait);
    }

    this.#isScheduled = false;
    this.#schedule();
  }

  #report(id: string, trouble: string): void {
    for (const wait of this.#watched) {
      if (wait.id === id) this.#watched.delete(wait);
    }
    emitWarning(`task ${id} ${trouble}; still waiting, see \`quorate task why ${id}\``);
  }
}
