/** Runs a step's function with its retries, and converts its result to and from JSON. */

import { duration, invalid, noOtherOptions } from "../checks.js";
import { PermanentError } from "../errors.js";
import { RetryLater } from "../job.js";
import { parse, stringify } from "../json.js";
import type { StepOptions } from "../options.js";
import { describe } from "../problems.js";
import { sleep, TIMER_MS_MAX } from "../time.js";
import { checkSize } from "../worker/output.js";

const BACKOFF_DEFAULT_MS = 1_000;
// The pause stops doubling here, because the step holds its slot meanwhile.
const BACKOFF_MAX_MS = 30_000;
// JSON has no `undefined`. Other readers see `null`, and a replay recognises the newline.
const UNDEFINED = Buffer.from("null\n");

/** Checks a step's arguments, and fills in the defaults. */
export function retryPlan(body: unknown, options: StepOptions): Required<StepOptions> {
  const { retries = 0, backoffMs, ...others } = options;
  noOtherOptions("step", others);
  if (typeof body !== "function") throw invalid("body", "a function", body);
  if (!Number.isInteger(retries) || retries < 0) {
    throw invalid("retries", "a whole number", retries);
  }
  return { retries, backoffMs: duration("backoffMs", backoffMs) ?? BACKOFF_DEFAULT_MS };
}

/** Throws the last error of `body`. No retry starts after `signal` has aborted. */
export async function runWithRetries(
  body: () => unknown,
  { retries, backoffMs }: Required<StepOptions>,
  signal: AbortSignal,
): Promise<unknown> {
  const pauseMax = Math.min(Math.max(backoffMs, BACKOFF_MAX_MS), TIMER_MS_MAX);
  for (let pause = backoffMs; ; pause *= 2) {
    try {
      return await body();
    } catch (error) {
      const isFinal = error instanceof PermanentError || error instanceof RetryLater;
      if (isFinal || retries-- === 0) throw error;
      await sleep(Math.min(pause, pauseMax), signal);
    }
  }
}

export function encodeResult(step: string, result: unknown): Uint8Array {
  try {
    const data = result === undefined ? UNDEFINED : Buffer.from(stringify(result));
    checkSize(data.byteLength);
    return data;
  } catch (error) {
    const reason = error instanceof Error ? error.message : describe(error);
    throw new PermanentError(`cannot record the result of the step "${step}": ${reason}`);
  }
}

export function decodeResult(step: string, data: Uint8Array): unknown {
  try {
    return UNDEFINED.equals(data) ? undefined : parse(data);
  } catch (cause) {
    throw new PermanentError(`the recorded result of the step "${step}" is not JSON`, { cause });
  }
}
