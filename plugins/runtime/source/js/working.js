// The interpreter's exports. README.md describes the project.

import "./guest/globals.js";
import { loadWorker } from "./guest/load.js";

let worker;

export const working = {
  async describe() {
    worker = await loadWorker();
    return { name: "interpreter", capabilities: worker.capabilities };
  },

  // The core has the work, and reports its outcome.
  async handle() {
    await worker.core.serve();
    return { tag: "inline", val: new Uint8Array() };
  },
};
