/** Checks a step's arguments, and converts its result to and from JSON. */

import { bindContexts, localContext } from "../async-context.js";
import { duration, invalid, noOtherOptions } from "../checks.js";
import type { StepEvents } from "../events/emitter.js";
import { parse, stringify } from "../json.js";
import type { StepOptions } from "../options.js";
import { libraryError } from "../permanence.js";
import { describe } from "../problems.js";
import { checkSchema, type Schema, validated } from "../schema.js";
import { checkSize } from "../values.js";
import type { StepPlan } from "./operation.js";

const BACKOFF_DEFAULT_MS = 1_000;
// JSON has no `undefined`. Other readers see `null`, and a replay recognises the newline.
const UNDEFINED = Buffer.from("null\n");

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

  const decode = (data: Uint8Array) => {
    const value = decodeResult(step.name, data);
    return schema ? validated(schema, value, `the result of the step "${step.name}"`) : value;
  };
  return {
    body: body as StepPlan["body"],
    inTry: bindContexts((events: StepEvents, action: () => unknown) =>
      currentStep.run({ ...step, events }, action),
    ),
    isInterruptible: interruptible,
    retries,
    backoffMs: duration("backoffMs", backoffMs) ?? BACKOFF_DEFAULT_MS,
    timeoutMs: timeoutMs === Infinity ? undefined : duration("timeoutMs", timeoutMs),
    decode,
  };
}

export function encodeResult(step: string, result: unknown): Uint8Array {
  try {
    const data = result === undefined ? UNDEFINED : Buffer.from(stringify(result));
    checkSize(data.byteLength);
    return data;
  } catch (error) {
    const reason = error instanceof Error ? error.message : describe(error);
    throw libraryError(
      `the step "${step}" failed: cannot record the result of the step "${step}": ${reason}`,
    );
  }
}

function decodeResult(step: string, data: Uint8Array): unknown {
  try {
    return UNDEFINED.equals(data) ? undefined : parse(data);
  } catch (cause) {
    throw libraryError(`the recorded result of the step "${step}" is not JSON`, { cause });
  }
}
