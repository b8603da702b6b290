// The history behind the overview's charts: differences between readings of `/metrics`.

import { get, getText } from "./api.js";
import { sum } from "./format.js";
import { inherits, parseSlot, slotPath } from "./slots.js";

/** Five minutes of history. Older samples are dropped. */
const HISTORY_MS = 300_000;
/** Latency quantiles cover this many readings, because one interval may hold very few tasks. */
const LATENCY_READINGS = 5;

export const samples = [];
const readings = [];

export function clearSamples() {
  samples.length = readings.length = 0;
}

/** Sums the series of `metric` by the value of `label`. */
function sumBy(text, metric, label) {
  const totals = {};
  for (const [, labels, value] of text.matchAll(
    new RegExp(`^${metric}(\\{.*\\})? (\\S+)$`, "gm"),
  )) {
    const key = labels?.match(new RegExp(`[{,]${label}="([^"]*)"`))?.[1] ?? "";
    totals[key] = (totals[key] ?? 0) + Number(value);
  }
  return totals;
}

/** The growth of each counter. A counter that fell was reset, and counts from zero. */
function growth(before, after) {
  const grown = (old, value) => (value >= old ? value - old : value);
  return Object.fromEntries(
    Object.entries(after).map(([key, value]) => [key, grown(before[key] ?? 0, value)]),
  );
}

/** Interpolates a quantile, in microseconds, from cumulative buckets whose bounds are seconds. */
export function quantile(buckets, share) {
  const rank = share * buckets["+Inf"];
  if (!rank) return null;
  const finite = Object.entries(buckets).filter(([bound]) => bound !== "+Inf");
  let [lower, below] = [0, 0];
  for (const [upper, total] of finite
    .map(([bound, total]) => [Number(bound), total])
    .sort((a, b) => a[0] - b[0])) {
    if (total >= rank) return 1e6 * (lower + ((upper - lower) * (rank - below)) / (total - below));
    [lower, below] = [upper, total];
  }
  return 1e6 * lower;
}

/** The calls that each version has routed, in all balancer slots. */
async function readCalls() {
  const { policies } = await get("/v1/policies", { consistency: "stale" });
  const inUse = policies
    .map((policy) => ({ ...policy, ...parseSlot(policy.slot) }))
    .filter((policy) => policy.kind === "balancer" && (policy.rollout || !inherits(policy)));

  const readSlot = async (slot) => {
    const { arms } = await get(`${slotPath(slot)}/trial`);
    return arms.map((arm) => [`${arm.epoch} ${slot}`, arm.calls]);
  };
  const slots = new Set(["balancer", ...inUse.map(({ slot }) => slot)]);
  return Object.fromEntries((await Promise.all([...slots].map(readSlot))).flat());
}

/** Reads the counters, or returns null on a worker node. */
async function read() {
  const [text, calls] = await Promise.all([
    getText("/metrics", { scope: "cluster" }),
    readCalls().catch(() => null),
  ]);
  // A worker node stores no tasks, so its page has no samples.
  if (!/^quorate_tasks\{/m.test(text)) return null;
  return {
    at: Date.now(),
    finished: sumBy(text, "quorate_tasks_finished_total", "state"),
    tasks: sumBy(text, "quorate_tasks", "state"),
    agents: sumBy(text, "quorate_agents", "status"),
    wait: sumBy(text, "quorate_task_wait_seconds_bucket", "le"),
    run: sumBy(text, "quorate_task_run_seconds_bucket", "le"),
    calls,
  };
}

/** Calls since the last reading. A version's total falls when a node leaves, which is not traffic. */
function newCalls(before, after) {
  return sum(
    Object.entries(after).map(([version, calls]) => Math.max(0, calls - (before[version] ?? 0))),
  );
}

/** Takes a sample. A failed reading leaves a gap in the charts. */
export async function takeSample() {
  const now = await read().catch(() => undefined);
  const [first, last] = [readings[0], readings.at(-1)];
  const sample = { at: Date.now(), isWorkerNode: now === null };
  if (now) {
    const { queued = 0, retrying = 0, leased = 0 } = now.tasks;
    Object.assign(sample, { queued, retrying, leased, agents: now.agents });
  }
  if (now && last) {
    const seconds = (now.at - last.at) / 1000;
    const finished = growth(last.finished, now.finished);
    sample.completed = (finished.completed ?? 0) / seconds;
    sample.failed = (finished["dead-letter"] ?? 0) / seconds;
    sample.calls = now.calls && last.calls && newCalls(last.calls, now.calls) / seconds;
    sample.runP50 = quantile(growth(first.run, now.run), 0.5);
    sample.runP99 = quantile(growth(first.run, now.run), 0.99);
    sample.waitP99 = quantile(growth(first.wait, now.wait), 0.99);
  }
  if (!now) readings.length = 0;
  else if (readings.push(now) > LATENCY_READINGS) readings.shift();
  samples.push(sample);
  while (sample.at - samples[0].at > HISTORY_MS) samples.shift();
}
