// An agent's entry point on StarlingMonkey: adjusts the globals, then loads and wraps the project's exports.

import { loadEnvironment } from "../process.js";
import { reseed } from "../random.js";
import { beginWork, crash } from "./globals.js";
import "./fetch.js";

import { working as own } from "../../../working.js";

const FAULTS = ["invalid", "unsupported-schema", "over-budget", "unavailable", "internal"];

async function run(body) {
  beginWork();
  try {
    return await body();
  } catch (error) {
    if (FAULTS.includes((error?.payload ?? error)?.tag)) throw error;
    crash(error);
  }
}

export const working = {
  // Every instance starts here, and may take a seed here without the `random` grant.
  describe() {
    reseed();
    loadEnvironment();
    return run(() => own.describe());
  },

  handle: (work) => run(() => own.handle(work)),
};
