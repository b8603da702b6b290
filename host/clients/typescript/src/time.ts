/** Waits and time limits. */

import { TimedOutError } from "./errors.js";

/** A longer timer would fire at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;
// A short limit, such as 0 to try a lock, is meant for the wait and must leave time for requests.
const REQUESTS_MS_MIN = 2_000;

/** Waits, or throws the signal's reason. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();

    const onAbort = () => {
      clearTimeout(timer);
      reject(signal?.reason);
    };
    const timer = setTimeout(() => {
      signal?.removeEventListener("abort", onAbort);
      resolve();
    }, ms);
    signal?.addEventListener("abort", onAbort, { once: true });
  });
}

/** Waits for a promise, but returns `undefined` after `ms`. */
export async function waitAtMost<T>(ms: number, promise: Promise<T>): Promise<T | undefined> {
  let timer: NodeJS.Timeout | undefined;
  const expired = new Promise<undefined>((resolve) => {
    timer = setTimeout(() => resolve(undefined), Math.min(ms, TIMER_MS_MAX));
  });
  return Promise.race([promise, expired]).finally(() => clearTimeout(timer));
}

/** A signal that follows `parent`, and also aborts with the error of `expired` after `ms`. */
export function withTimeLimit(
  parent: AbortSignal | undefined,
  ms: number | undefined,
  expired: () => Error,
): { signal: AbortSignal; dispose(): void } {
  parent?.throwIfAborted();
  const controller = new AbortController();
  const abort = () => controller.abort(parent?.reason);
  const expire = () => controller.abort(expired());
  const timer = (ms ?? Infinity) <= TIMER_MS_MAX ? setTimeout(expire, ms) : undefined;
  parent?.addEventListener("abort", abort);
  const dispose = () => {
    clearTimeout(timer);
    parent?.removeEventListener("abort", abort);
  };
  return { signal: controller.signal, dispose };
}

/** The end of the retries of a request that starts now, for a caller with this `deadline`. */
export function endOfRetries(deadline: number): number {
  return Math.max(deadline, performance.now() + REQUESTS_MS_MIN);
}

/** Limits all the requests of an operation together. `action` completes "cannot ...". */
export async function within<T>(
  ms: number,
  parent: AbortSignal | undefined,
  action: string,
  operation: (signal?: AbortSignal) => Promise<T>,
): Promise<T> {
  if (ms === Infinity) return operation(parent);

  const advice = "check that the cluster is reachable, or raise `timeoutMs`";
  const expired = () => new TimedOutError(`cannot ${action} in time; ${advice}`, "timeout");
  const { signal, dispose } = withTimeLimit(parent, Math.max(ms, REQUESTS_MS_MIN), expired);
  return operation(signal).finally(dispose);
}
