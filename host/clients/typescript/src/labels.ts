/** Reads the settings that the API stores as a task's labels. */

import type { Overlap, Schedule } from "./records.js";
import type { Task } from "./values.js";

export const LABEL_FAIRNESS_KEY = "quorate.fairness-key";
const LABEL_OVERLAP = "quorate.overlap";

function label(spec: Record<string, unknown>, name: string): string | undefined {
  return (spec.labels as Record<string, string> | undefined)?.[name] || undefined;
}

/** Returns a task's fairness key, or `undefined` if the task has none. */
export function fairnessKeyOf(task: Task): string | undefined {
  return label(task.spec, LABEL_FAIRNESS_KEY);
}

/** Returns a schedule's overlap rule. Like a node, it reads any other label value as `allow`. */
export function overlapOf(schedule: Schedule): Overlap {
  const rule = label(schedule.task, LABEL_OVERLAP);
  return rule === "skip" || rule === "queue" || rule === "cancel" ? rule : "allow";
}
