/** Checks a step's arguments. */

import { bindContexts, localContext } from "../async-context.js";
import { duration, invalid, noOtherOptions } from "../checks.js";
import type { StepEvents } from "../events/emitter.js";
import type { Holder } from "../held.js";
import type { StepOptions } from "../options.js";
import { checkSchema, type Schema } from "../schema.js";
import type { StepPlan } from "./operation.js";

const BACKOFF_DEFAULT_MS = 1_000;

/** The step whose function is running, and the workflow that it belongs to. */
export const currentStep = localContext<{
  run: object;
  name: string;
  events: StepEvents;
}>();

export function stepPlan(
  step: { run: object; name: string },
  body: unknown,
  options: StepOptions & { schema?: Schema },
  retriesDefault: number,
  handler: Holder,
): StepPlan {
  const { retries = retriesDefault, backoffMs, timeoutMs, schema, ...rest } = options;
  const { interruptible = false, ...others } = rest;
  noOtherOptions("step", others);
  if (typeof interruptible !== "boolean") throw invalid("interruptible", "a boolean", interruptible);
  if (typeof body !== "function") throw invalid("body", "a function", body);
  if (!Number.isInteger(retries) || retries < 0) {
    throw invalid("retries", "a whole number", retries);
  }
  if (schema !== undefined) checkSchema("schema", schema);

  return {
    body: body as StepPlan["body"],
    inTry: bindContexts((events: StepEvents, action: () => unknown) =>
      currentStep.run({ ...step, events }, action),
    ),
    handler,
    isInterruptible: interruptible,
    retries,
    backoffMs: duration("backoffMs", backoffMs) ?? BACKOFF_DEFAULT_MS,
    timeoutMs: timeoutMs === Infinity ? undefined : duration("timeoutMs", timeoutMs),
    schema,
  };
}
