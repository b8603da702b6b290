/** Runs one try of a step's function, until it ends, times out or is interrupted. */

import { TimedOutError } from "../errors.js";
import type { StepEvents } from "../events/emitter.js";
import type { Holder } from "../held.js";
import { TIMER_MS_MAX } from "../time.js";
import type { StepPlan } from "./operation.js";

/** Does not wait for a function that ignores its signal. */
export async function runTry(
  { body, inTry, timeoutMs, isInterruptible }: StepPlan,
  events: StepEvents,
  holder: Holder,
  interrupted: AbortSignal | undefined,
): Promise<unknown> {
  const call = (...signal: AbortSignal[]) => inTry(events, () => holder.run(() => body(...signal)));
  // Only a function that can be aborted gets a signal, since another may have an optional parameter.
  if (timeoutMs === undefined && !isInterruptible) return call();
  interrupted?.throwIfAborted();

  const limit = new AbortController();
  const aborted = new Promise((_, reject) => {
    limit.signal.addEventListener("abort", () => reject(limit.signal.reason));
  });
  const abort = (reason: unknown) => {
    // What the function's abort listeners emit belongs to the try, and comes too late.
    events.isOver = true;
    inTry(events, () => limit.abort(reason));
  };
  const onInterrupted = () => abort(interrupted?.reason);
  const onTimeout = () =>
    abort(new TimedOutError(`the step took longer than ${timeoutMs} ms`, "timeout"));

  const hasTimer = timeoutMs !== undefined;
  const timer = hasTimer ? setTimeout(onTimeout, Math.min(timeoutMs, TIMER_MS_MAX)) : undefined;
  interrupted?.addEventListener("abort", onInterrupted);
  try {
    return await Promise.race([aborted, call(limit.signal)]);
  } finally {
    clearTimeout(timer);
    interrupted?.removeEventListener("abort", onInterrupted);
  }
}
