// Implements wit/handling.wit. The arithmetic is in retries.js.

import { delayMs, suspicion } from "./retries.js";

// Set this to true to report every failure without a retry.
const GIVE_UP_AT_ONCE = false;

// The policy has no state. Put any state that you add into this class, and into the snapshot.
class Handler {
  static open(config, seed) {
    if (config.length > 0) throw { tag: "invalid", val: "there is nothing to configure" };
    return new Handler();
  }

  static restore(config, seed, prior) {
    return Handler.open(config, seed);
  }

  assess(peers) {
    return peers.map((peer) => suspicion(peer.silentMs, peer.meanMs));
  }

  // The node refuses a retry of a call that is not idempotent and may have run.
  plan(failure) {
    if (GIVE_UP_AT_ONCE) return [{ tag: "give-up" }];
    const afterMs = delayMs(failure.attempt, failure.attemptsMax, failure.leftMs);
    if (afterMs === null) return [{ tag: "give-up" }];
    return [{ tag: "retry", val: { afterMs, elsewhere: true } }];
  }

  succeeded(nowMs, batch) {}

  save() {
    return { schema: 1, applied: 0, body: [] };
  }
}

export const handling = {
  Handler,

  describe: () => ({ name: "my-plugin", stateSchema: 1, readsSchemas: [1] }),
};
