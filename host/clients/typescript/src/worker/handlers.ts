/** A worker's handlers, and what the core has to know about them. */

import type { Settings } from "../core/messages.js";
import type { OnFailure } from "../options.js";
import type { EmittingJob } from "../session/api.js";

export interface Registered {
  handler: (job: EmittingJob) => unknown;
  strict: boolean;
  stepRetries: number;
  onFailure?: OnFailure;
}

/** By capability. */
export type Handlers = ReadonlyMap<string, Registered>;

export function handlerSettings(handlers: Handlers): Settings["handlers"] {
  const settings = [...handlers].map(([capability, { strict, onFailure }]) => {
    return [capability, { is_lenient: !strict, on_failure: onFailure }] as const;
  });
  return Object.fromEntries(settings);
}
