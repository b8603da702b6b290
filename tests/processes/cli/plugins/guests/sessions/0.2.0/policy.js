// Remembers the endpoint of each key in a `Map`, which grows and makes the engine collect garbage.

const sessions = new Map();

export function choose({ key }, endpoints) {
  if (key === undefined) return endpoints[0];

  if (!sessions.has(key)) sessions.set(key, { first: Number(key % 4n) });
  return endpoints[sessions.get(key).first % endpoints.length];
}

// With this function, `plugin check` shows whether the fuel for an observation is enough for one.
const outcomes = new Map();

export function observe(endpoint, { outcome }) {
  outcomes.set(endpoint.name, outcome);
}
