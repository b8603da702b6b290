// An agent's entry point on QuickJS: installs the globals, then loads and wraps the project's exports.

import "./stack.js";
import { runToCompletion } from "./event-loop.js";
import { show } from "./console.js";
import { reseed } from "./random.js";
import "./web.js";
import { loadEnvironment } from "./process.js";

import { working as own } from "../../working.js";

const FAULTS = ["invalid", "unsupported-schema", "over-budget", "unavailable", "internal"];

function run(body) {
  loadEnvironment();
  try {
    return runToCompletion(body);
  } catch (error) {
    if (FAULTS.includes((error?.payload ?? error)?.tag)) throw error;
    console.error(`Uncaught ${show(error)}`);
    process.exit(1);
  }
}

export const working = {
  // Every instance starts here, and may take a seed here without the `random` grant.
  describe() {
    reseed();
    return run(() => own.describe());
  },

  handle: (work) => run(() => own.handle(work)),
};
