// What a policy sees, and how its scores become a pick. You should not need to edit this file.

const NONE = new Map();
const { asUintN } = BigInt;

/** One attempt of a call or a task. Labels and headers are `Map`s. */
export class Work {
  #labels;
  #headers;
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

    this.#labels = fields.labels ?? NONE;
    this.#headers = fields.headers ?? NONE;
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

    this.#labels = fields.labels ?? NONE;
    this.#nodeLabels = fields.nodeLabels ?? NONE;
    this.#metrics = fields.metrics ?? NONE;
    this.#stale = fields.stale ?? false;
  }

  /** Returns the agent's label, or else its node's. */
  label(name) {
    return this.#labels.get(name) ?? this.#nodeLabels.get(name);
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

/** Returns the policy's endpoint, or `undefined`. `draw(n)` picks one of `n` tied endpoints. */
export function pick(policy, work, endpoints, draw = () => 0) {
  if (endpoints.length === 0) return undefined;
  // The policy gets a copy, which it may sort.
  if (policy.choose) return policy.choose(work, endpoints.slice()) ?? undefined;

  const { score } = policy;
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

  return best.length > 1 ? best[draw(best.length)] : best[0];
}
