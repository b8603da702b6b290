/** Checks a step's arguments. */

import { bindContexts } from "../async-context.js";
import { duration, invalid, noOtherOptions } from "../checks.js";
import type { StepOptions } from "../options.js";
import { checkSchema, type Schema } from "../schema.js";
import type { Request } from "./operation.js";

// The core counts the tries in 32 bits.
const RETRIES_MAX = 2 ** 32 - 2;

export interface StepPlan {
  body: (...signal: AbortSignal[]) => unknown;
  /** Runs `action` in the asynchronous context of the call of `step`. */
  inContext: (action: () => unknown) => unknown;
  isInterruptible: boolean;
  timeoutMs?: number;
  schema?: Schema;
}

export function stepRequest(
  body: unknown,
  options: StepOptions & { schema?: Schema },
  retriesDefault: number,
): Request {
  const { interruptible = false, once = false, backoffMs, timeoutMs, schema, ...rest } = options;
  const { retries = once ? 0 : retriesDefault, ...others } = rest;
  noOtherOptions("step", others);
  if (typeof interruptible !== "boolean") throw invalid("interruptible", "a boolean", interruptible);
  if (typeof once !== "boolean") throw invalid("once", "a boolean", once);
  if (typeof body !== "function") throw invalid("body", "a function", body);
  if (!Number.isInteger(retries) || retries < 0) {
    throw invalid("retries", "a whole number", retries);
  }
  if (schema !== undefined) checkSchema("schema", schema);

  const step = {
    retries: Math.min(retries, RETRIES_MAX),
    backoff_ms: duration("backoffMs", backoffMs),
    is_interruptible: interruptible,
    is_once: once,
  };
  const plan = {
    body: body as StepPlan["body"],
    inContext: bindContexts((action: () => unknown) => action()),
    isInterruptible: interruptible,
    timeoutMs: timeoutMs === Infinity ? undefined : duration("timeoutMs", timeoutMs),
    schema,
  };
  return { entry: { step }, plan };
}
