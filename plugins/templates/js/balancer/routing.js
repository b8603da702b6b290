// What a policy sees, and how its scores become a pick. You should not need to edit this file.

const NONE = new Map();
const { asUintN } = BigInt;
const drawFirst = () => 0;

/** One attempt of a call or a task. Labels, headers and attributes are `Map`s. */
export class Work {
  #labels;
  #headers;
  #attributes;
  #entryLabels;

  constructor(fields = {}) {
    /** "call" or "task". */
    this.kind = fields.kind ?? "call";
    /** A hash of the routing key, as a `BigInt`, or `undefined`. */
    this.key = fields.key ?? undefined;
    this.cost = fields.cost ?? 1;
    /** The length of the input, in bytes. */
    this.size = fields.size ?? 0;
    this.priority = fields.priority ?? 5;
    this.attempt = fields.attempt ?? 1;
    /** A `BigInt` for each leading block of the input. Equal hashes mean equal prefixes. */
    this.prefix = fields.prefix ?? [];
    /** The node's monotonic time. */
    this.nowMs = fields.nowMs ?? 0;
    /** `draw(n)` picks one of `n` tied endpoints. */
    this.draw = drawFirst;

    this.#labels = fields.labels ?? NONE;
    this.#headers = fields.headers ?? NONE;
    this.#attributes = fields.attributes ?? NONE;
    this.#entryLabels = fields.entryLabels ?? NONE;
  }

  /** Returns a label that `inputs.labels` names. */
  label(name) {
    return this.#labels.get(name);
  }

  /** Returns an HTTP header that `inputs.headers` names. */
  header(name) {
    return this.#headers.get(name.toLowerCase());
  }

  /** Returns an attribute that `inputs.attributes` names, such as "path" or "body:/model". */
  attribute(name) {
    return this.#attributes.get(name);
  }

  /** Returns a label of the node that received the call. A task has none. */
  entryLabel(name) {
    return this.#entryLabels.get(name);
  }
}

/** An agent that can take the work. Labels and metrics are `Map`s. */
export class Endpoint {
  #labels;
  #nodeLabels;
  #metrics;
  #stale;

  constructor(fields = {}) {
    /** Valid only on this node. Decide by `id`. */
    this.slot = fields.slot ?? 0;
    /** A `BigInt` that is equal on all nodes and across restarts. */
    this.id = fields.id ?? 0n;
    this.name = fields.name ?? "";
    this.weight = fields.weight ?? 1;
    this.capacity = fields.capacity ?? 1;
    /** Whether the endpoint is on the node that received the call. */
    this.local = fields.local ?? false;
    /** The unfinished work from this node. */
    this.inFlight = fields.inFlight ?? 0;
    /** The unfinished work from all nodes. */
    this.totalInFlight = fields.totalInFlight ?? this.inFlight;
    /** A moving average, which is 0 before the first reply. */
    this.latencyUs = fields.latencyUs ?? 0;
    this.successPpm = fields.successPpm ?? 1_000_000;
    /** Whether the endpoint is busy, has asked for a pause, or has been tried for this work. */
    this.isSkipped = fields.isSkipped ?? false;

    this.#labels = fields.labels ?? NONE;
    this.#nodeLabels = fields.nodeLabels ?? NONE;
    this.#metrics = fields.metrics ?? NONE;
    this.#stale = fields.stale ?? false;
  }

  /** Returns the agent's label, or else its node's. */
  label(name) {
    return this.#labels.get(name) ?? this.#nodeLabels.get(name);
  }

  /** Returns whether a label, read as a comma-separated list, contains `item`. */
  labelHas(name, item) {
    const list = this.label(name);
    // The search rules out most endpoints, for far less fuel than the split.
    if (!item || !list?.includes(item)) return false;

    return list.split(",").includes(item);
  }

  /** Returns a metric if it is fresh and finite, or else `undefined`. Needs `inputs.metrics`. */
  metric(name) {
    return this.#stale ? undefined : (this.#metrics.get(name) ?? undefined);
  }

  /** Returns "fresh", "missing", "stale" or "not-finite". */
  metricState(name) {
    if (!this.#metrics.has(name)) return "missing";
    if (this.#stale) return "stale";
    return this.#metrics.get(name) === null ? "not-finite" : "fresh";
  }
}

/** An error for the caller. `reject` creates it. */
export class Rejection {
  constructor(status, message, retryAfterMs) {
    this.status = status;
    this.message = message;
    this.retryAfterMs = retryAfterMs;
  }
}

/** Returns the decision to end a call with a status from 400 to 599. A task waits instead. */
export function reject(status, message, { retryAfterMs } = {}) {
  return new Rejection(status, message, retryAfterMs);
}

/** Returns the first output of SplitMix64 for a seed. */
export function splitMix(seed) {
  let bits = asUintN(64, seed + 0x9e3779b97f4a7c15n);
  bits = asUintN(64, (bits ^ (bits >> 30n)) * 0xbf58476d1ce4e5b9n);
  bits = asUintN(64, (bits ^ (bits >> 27n)) * 0x94d049bb133111ebn);
  return bits ^ (bits >> 31n);
}

// A pick hashes one key with every endpoint, and arithmetic on a `BigInt` is costly.
let lastKey;
let lastKeyHash;

/** Hashes a key with an endpoint's `id`. Among equal weights, the highest hash owns the key. */
export function rendezvousHash(key, id) {
  if (key !== lastKey) {
    lastKeyHash = splitMix(key);
    lastKey = key;
  }
  return splitMix(lastKeyHash ^ id);
}

/**
 * Returns a score for weighted rendezvous hashing. All nodes send a key to the same endpoint, and
 * when an endpoint leaves, only its own keys move. An endpoint of weight 0 is excluded.
 */
export function rendezvousScore(key, endpoint) {
  if (endpoint.weight === 0) return undefined;

  const uniform = (Number(rendezvousHash(key, endpoint.id) >> 11n) + 1) / 2 ** 53;
  return -Math.log(uniform) / endpoint.weight;
}

// The total lags behind this node's own picks, so those break its ties.
const compareLoad = (a, b) => a.totalInFlight - b.totalInFlight || a.inFlight - b.inFlight;

const withoutSkipped = (endpoints) => endpoints.filter((endpoint) => !endpoint.isSkipped);

function bestScored(work, endpoints, score) {
  let best = [];
  let bestScore = Infinity;

  // An indexed loop uses far less fuel than an iterator.
  for (let at = 0, count = endpoints.length; at < count; at++) {
    const endpoint = endpoints[at];
    const value = score(work, endpoint) ?? NaN;
    // This also excludes NaN.
    if (!(value <= bestScore)) continue;

    const order = value < bestScore || best.length === 0 ? -1 : compareLoad(endpoint, best[0]);
    if (order < 0) {
      best = [endpoint];
      bestScore = value;
    } else if (order === 0) {
      best.push(endpoint);
    }
  }

  return best.length > 1 ? best[work.draw(best.length)] : best[0];
}

/**
 * Returns the endpoint with the lowest `score(endpoint)` among those that are not skipped. A score
 * of `undefined` or `NaN` excludes an endpoint. Ties go to the least loaded, and then to a random one.
 */
export function lowestScore(work, endpoints, score) {
  return bestScored(work, withoutSkipped(endpoints), (work, endpoint) => score(endpoint));
}

/** Returns the endpoint with the least work from all nodes, among those that are not skipped. */
export function leastLoaded(work, endpoints) {
  return bestScored(work, withoutSkipped(endpoints), () => 0);
}

/** Returns the endpoint with the lowest `rendezvousScore` among those that are not skipped. */
export function rendezvous(key, endpoints) {
  let best;
  let bestScore = Infinity;

  for (const endpoint of withoutSkipped(endpoints)) {
    const score = rendezvousScore(key, endpoint) ?? Infinity;
    if (score < bestScore) {
      best = endpoint;
      bestScore = score;
    }
  }
  return best;
}

/**
 * Returns the policy's decision: an endpoint, a `Rejection`, or `undefined` to wait. `draw(n)` picks
 * one of `n` tied endpoints. `maySkip` can be false if no endpoint is skipped, which saves fuel.
 */
export function pick(policy, work, endpoints, draw = drawFirst, maySkip = true) {
  work.draw = draw;

  if (policy.decide) {
    // The policy gets a copy, which it may sort.
    const decision = policy.decide(work, endpoints.slice()) ?? undefined;
    return decision?.isSkipped ? undefined : decision;
  }

  const available = maySkip ? withoutSkipped(endpoints) : endpoints;
  if (available.length === 0) return undefined;
  if (policy.choose) return policy.choose(work, available.slice()) ?? undefined;
  return bestScored(work, available, policy.score);
}
