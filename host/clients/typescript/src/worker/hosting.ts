/** Lets the interpreter in `plugins/runtime/source/js` run a worker in a node's sandbox. */

import type { WorkerOptions } from "../options.js";
import type { Profile } from "../routing.js";
import type { Handlers } from "./handlers.js";

export interface Definition {
  handlers: Handlers;
  options: WorkerOptions;
  profile: Profile;
}

/** If `serve` is set, `Worker.run` hands its worker to it, and contacts no cluster. */
export const hosting: { serve?(worker: Definition): Promise<void> } = {};
