/** Waits and time limits. */

import { setTimeout as delay } from "node:timers/promises";

/** A longer timer would fire at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** Waits, or throws the signal's reason. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await delay(ms, undefined, { signal }).catch(() => signal?.throwIfAborted());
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
