// A project of the first interface, whose keys are numbers. It remembers each key in a `Map`.

const sessions = new Map();

class Pool {
  slots = [];

  static open(config, seed) {
    return new Pool();
  }

  static restore(config, seed, prior) {
    return new Pool();
  }

  replace(revision, slots, columns) {
    this.slots = slots;
  }

  patch(feature, slots, values) {}

  pick(key, cost) {
    if (this.slots.length === 0) return null;

    if (!sessions.has(key)) sessions.set(key, { first: key % 4 });
    return this.slots[sessions.get(key).first % this.slots.length];
  }

  pickBatch(firstKey, count) {
    const picks = Array.from({ length: count }, (_, nth) => this.pick(firstKey + nth, 1));
    return picks.filter((slot) => slot !== null);
  }

  observe(slots, latencyUs, outcomes) {}

  save() {
    return { schema: 1, applied: 0, body: [] };
  }
}

export const balancing = {
  Pool,

  describe: () => ({ name: "mine", stateSchema: 1, readsSchemas: [1], features: [], maxBatch: 1 }),
};
