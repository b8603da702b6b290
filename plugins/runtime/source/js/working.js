// The interpreter's exports. README.md describes the project.

import "./guest/globals.js";
import { loadWorker } from "./guest/load.js";
import { flushLines } from "./guest/log.js";

// This result of `handle` asks the node to call it again at once.
const CALL_AGAIN = Uint8Array.of(1);

let worker;

export const working = {
  async describe() {
    worker = await loadWorker();
    return { name: "interpreter", capabilities: worker.capabilities };
  },

  // The core has the work, and reports its outcome.
  async handle() {
    const { isIdle } = await worker.core.serve();
    if (isIdle) flushLines();
    return { tag: "inline", val: isIdle ? new Uint8Array() : CALL_AGAIN };
  },
};
