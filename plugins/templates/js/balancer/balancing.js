// Implements wit/balancing.wit. The algorithm is in fewest.js.

import { Fewest } from "./fewest.js";

class Pool {
  fewest = new Fewest();

  static open(config, seed) {
    if (config.length > 0) throw { tag: "invalid", val: "there is nothing to configure" };
    return new Pool();
  }

  static restore(config, seed, prior) {
    return Pool.open(config, seed);
  }

  replace(revision, slots, columns) {
    this.fewest.slots = slots;
    this.fewest.inFlight = columns;
  }

  patch(feature, slots, values) {
    this.fewest.update(slots, values);
  }

  pick(key, cost) {
    return this.fewest.pick();
  }

  pickBatch(firstKey, count) {
    return Array.from({ length: count }, () => this.fewest.pick()).filter((slot) => slot !== null);
  }

  observe(slots, latencyUs, outcomes) {
    this.fewest.ended(slots);
  }

  // The snapshot is empty, because the node sends the in-flight counts again.
  save() {
    return { schema: 1, applied: 0, body: [] };
  }
}

export const balancing = {
  Pool,

  describe: () => ({
    name: "my-plugin",
    stateSchema: 1,
    readsSchemas: [1],
    features: ["in-flight"],
    maxBatch: 1024,
  }),
};
