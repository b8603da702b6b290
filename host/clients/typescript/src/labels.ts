/** Reads the settings that an older node has only as a task's labels. */

import type { Overlap, Schedule } from "./records.js";
import type { Task } from "./values.js";

export const LABEL_FAIRNESS_KEY = "quorate.fairness-key";
const LABEL_OVERLAP = "quorate.overlap";

function label(spec: { labels?: unknown }, name: string): string | undefined {
  return (spec.labels as Record<string, string> | undefined)?.[name] || undefined;
}

export function fairnessKeyIn(spec: { fairness_key?: unknown; labels?: unknown }) {
  return (spec.fairness_key as string | undefined) || label(spec, LABEL_FAIRNESS_KEY);
}

/** Returns a task's fairness key, or `undefined` if the task has none. */
export function fairnessKeyOf(task: Task): string | undefined {
  return fairnessKeyIn(task.spec);
}

/** Returns a schedule's overlap rule. */
export function overlapOf(schedule: Schedule): Overlap {
  if (schedule.overlap) return schedule.overlap;

  // Like a node, this reads any other value of the label as the default.
  const rule = label(schedule.task, LABEL_OVERLAP);
  return rule === "skip" || rule === "queue" || rule === "cancel" ? rule : "allow";
}
