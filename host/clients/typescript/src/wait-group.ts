/** A set of waits for tasks, such as those of one request. */

import type { Task } from "./values.js";

/** The task's final record, or an error. */
export type WaitOutcome = { task: Task } | { error: unknown };

export interface Wait {
  readonly id: string;
  group?: WaitGroup;
  /** The start of the current series of failures to read the task. */
  failingSince?: number;
  settle(outcome: WaitOutcome): void;
}

/** A wait is in at most one group. */
export class WaitGroup {
  readonly #byTask = new Map<string, Set<Wait>>();

  constructor(private readonly onEmpty?: () => void) {}

  /** The number of distinct tasks. */
  get size(): number {
    return this.#byTask.size;
  }

  ids(): string[] {
    return [...this.#byTask.keys()];
  }

  waits(ids = this.ids()): Wait[] {
    return ids.flatMap((id) => [...(this.#byTask.get(id) ?? [])]);
  }

  /** Moves waits here from their groups. */
  take(waits: readonly Wait[]): void {
    for (const wait of waits) {
      wait.group?.remove(wait);
      wait.group = this;
      this.#byTask.set(wait.id, (this.#byTask.get(wait.id) ?? new Set<Wait>()).add(wait));
    }
  }

  remove(wait: Wait): void {
    const waits = this.#byTask.get(wait.id);
    waits?.delete(wait);
    wait.group = undefined;

    if (waits?.size === 0) this.#byTask.delete(wait.id);
    if (this.size === 0) this.onEmpty?.();
  }
}
