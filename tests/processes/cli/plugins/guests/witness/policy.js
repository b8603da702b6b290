// Picks the first endpoint, and saves a description of what it last saw as its state.

import { rendezvousHash, rendezvousScore } from "./routing.js";

export const inputs = { metrics: true, labels: ["tier"], headers: ["X-Model"], blockBytes: 64 };

let seen = "";

export function configure(config) {
  if (!Number.isInteger(config)) throw new Error("expected a number of blocks");
  inputs.prefixBlocks = config;
}

export function choose(work, [endpoint]) {
  const { key, cost, size, priority, attempt, prefix } = work;
  const { id, name, weight, capacity, inFlight, totalInFlight, latencyUs } = endpoint;

  seen = [
    [key, cost, size, priority, attempt, prefix.at(-1)],
    [work.label("tier"), work.header("X-Model"), work.entryLabel("zone")],
    [id, name, weight, capacity, inFlight, totalInFlight, latencyUs],
    [endpoint.label("zone"), endpoint.label("rack"), endpoint.metric("queue") ?? -1],
    ["queue", "broken", "absent"].map((metric) => endpoint.metricState(metric)),
    [rendezvousHash(key, id), rendezvousScore(key, endpoint).toFixed(6)],
  ]
    .flat()
    .join(" ");
  return endpoint;
}

export function observe(endpoint, { outcome, latencyUs, durationUs }) {
  seen = `${endpoint.name} ${outcome} ${latencyUs} ${durationUs}`;
}

export const save = () => seen;

export function restore(state) {
  seen = state;
}
