// Implements wit/balancing.wit for policy.js. You should not need to edit this file.

import * as exported from "./policy.js";
import { Endpoint, Rejection, Work, pick, splitMix } from "./routing.js";

const NAME = "my-plugin";
const policy = { inputs: {}, stateSchema: 1, ...exported };

// This runs during the build.
if ([policy.score, policy.choose, policy.decide].filter(Boolean).length !== 1) {
  throw new Error("policy.js must export exactly one of `score`, `choose` and `decide`");
}

const NO_INPUTS = {
  metrics: false,
  labels: [],
  headers: [],
  attributes: [],
  recorded: [],
  prefixFields: [],
  ignoredKeys: [],
  prefixBlocks: 0,
  blockBytes: 0,
};

const invalid = (reason) => ({ tag: "invalid", val: reason });
const parseJson = (bytes) => JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(bytes));
const toMap = (pairs) => (pairs?.length > 0 ? new Map(pairs) : undefined);

function setLoad(endpoint, load) {
  endpoint.inFlight = load.inFlight;
  endpoint.totalInFlight = load.totalInFlight;
  endpoint.latencyUs = Number(load.latencyUs);
  endpoint.successPpm = load.successPpm;
}

function toDecision(decision) {
  if (decision instanceof Endpoint) return { tag: "endpoint", val: decision.slot };
  if (decision === undefined) return { tag: "wait" };
  if (!(decision instanceof Rejection)) {
    throw new TypeError("a policy must return one of the endpoints, a rejection, or undefined");
  }

  const { status, message } = decision;
  const retryAfterMs = decision.retryAfterMs == null ? null : Math.ceil(decision.retryAfterMs);
  return { tag: "reject", val: { status, message, retryAfterMs } };
}

class Pool {
  // Not a `Map`, in which the engine gives all small integers the same hash.
  #bySlot = {};
  // Ordered by id, so that all nodes show a policy the same list.
  #endpoints = [];
  #entryLabels;
  #seed;
  #draws = 0;

  static open(config, seed) {
    if (config.length > 0 && !policy.configure) throw invalid("there is nothing to configure");
    try {
      policy.configure?.(config.length > 0 ? parseJson(config) : {});
    } catch (error) {
      throw invalid(String(error?.message ?? error));
    }

    const pool = new Pool();
    pool.#seed = splitMix(seed);
    return pool;
  }

  static restore(config, seed, prior) {
    if (prior.schema !== policy.stateSchema) throw { tag: "unsupported-schema", val: prior.schema };

    const pool = Pool.open(config, seed);
    try {
      const saved = parseJson(prior.body);
      // Unrelated policies may use the same schema number.
      if (saved.name !== NAME) throw new Error("another policy saved it");

      pool.#draws = saved.draws;
      if (saved.state !== undefined) policy.restore?.(saved.state);
    } catch (error) {
      throw invalid(`cannot restore the snapshot: ${error?.message ?? error}`);
    }
    return pool;
  }

  save() {
    const json = JSON.stringify({ name: NAME, draws: this.#draws, state: policy.save?.() });
    return { schema: policy.stateSchema, applied: 0n, body: new TextEncoder().encode(json) };
  }

  wantedInputs() {
    return { ...NO_INPUTS, ...policy.inputs };
  }

  setEntryLabels(labels) {
    this.#entryLabels = toMap(labels);
  }

  put(records) {
    for (const record of records) {
      record.labels = toMap(record.labels);
      record.nodeLabels = toMap(record.nodeLabels);
      record.stale = record.metrics?.stale;
      record.metrics = toMap(record.metrics?.values);
      const endpoint = new Endpoint(record);
      setLoad(endpoint, record.load);

      this.#forget(endpoint.slot);
      this.#bySlot[endpoint.slot] = endpoint;
      this.#endpoints.splice(this.#position(endpoint), 0, endpoint);
    }
  }

  update(loads) {
    for (const [slot, load] of loads) setLoad(this.#bySlot[slot], load);
  }

  remove(slots) {
    for (const slot of slots) this.#forget(slot);
  }

  pick(record) {
    // Only hashes need all 64 bits, and numbers are easier to calculate with.
    record.size = Number(record.size);
    record.nowMs = Number(record.nowMs);
    record.labels = toMap(record.labels);
    record.headers = toMap(record.headers);
    record.attributes = toMap(record.attributes);
    record.entryLabels = this.#entryLabels;

    const maySkip = record.skip.length > 0;
    if (maySkip) this.#setSkipped(record.skip, true);
    const decision = pick(policy, new Work(record), this.#endpoints, this.#draw, maySkip);
    if (maySkip) this.#setSkipped(record.skip, false);

    return toDecision(decision);
  }

  observe(ended) {
    if (!policy.observe) return;

    for (const { slot, outcome, status, retryAfterMs, latencyUs, durationUs } of ended) {
      const endpoint = this.#bySlot[slot];
      if (!endpoint) continue;

      policy.observe(endpoint, {
        outcome,
        status: status ?? undefined,
        retryAfterMs: retryAfterMs ?? undefined,
        latencyUs: Number(latencyUs),
        durationUs: Number(durationUs),
      });
    }
  }

  #draw = (count) => {
    this.#draws += 1;
    return Number(splitMix(this.#seed + BigInt(this.#draws)) % BigInt(count));
  };

  #setSkipped(slots, isSkipped) {
    for (const slot of slots) {
      // An endpoint that the work has tried may have left the pool.
      const endpoint = this.#bySlot[slot];
      if (endpoint) endpoint.isSkipped = isSkipped;
    }
  }

  #forget(slot) {
    const endpoint = this.#bySlot[slot];
    if (!endpoint) return;

    delete this.#bySlot[slot];
    this.#endpoints.splice(this.#position(endpoint), 1);
  }

  // Returns the index that an endpoint has, or would have, in the ordered list.
  #position({ id, slot }) {
    let low = 0;
    let high = this.#endpoints.length;

    while (low < high) {
      const middle = (low + high) >> 1;
      const other = this.#endpoints[middle];
      if (other.id < id || (other.id === id && other.slot < slot)) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

export const balancing = {
  Pool,

  describe: () => ({
    name: NAME,
    stateSchema: policy.stateSchema,
    readsSchemas: [policy.stateSchema],
  }),
};
