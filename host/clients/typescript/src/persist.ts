/** Repeats the requests that a worker cannot do without. */

import { QuorateError } from "./errors.js";
import { describe } from "./problems.js";
import { sleep } from "./time.js";

const RETRY_PAUSE_MS = 250;

export interface Log {
  warn(message: string): void;
  /** Whether the event loop was blocked after this reading of `performance.now()`. */
  hasStalledSince(time: number): boolean;
}

/** Repeats a request until it succeeds or is finally rejected. `action` completes "cannot ...". */
export async function persist<T>(
  log: Log,
  action: string,
  signal: AbortSignal,
  request: () => Promise<T>,
): Promise<T> {
  for (;;) {
    signal.throwIfAborted();
    const started = performance.now();
    try {
      return await request();
    } catch (error) {
      signal.throwIfAborted();
      if (isFinal(error)) throw error;
      if (!log.hasStalledSince(started)) log.warn(`cannot ${action} yet: ${describe(error)}`);
      await sleep(RETRY_PAUSE_MS, signal);
    }
  }
}

/** Whether a node has rejected the request for good, or this process a node's certificate. */
export function isFinal(error: unknown): boolean {
  return !(error instanceof QuorateError && (error.transient || error.isBrokenHandshake));
}

/** Makes a proxy's size limit final, because it would otherwise hold the task for ever. */
export function throwSizeLimitAsFinal(error: unknown): never {
  const isTooLarge = error instanceof QuorateError && error.status === 413;
  throw isTooLarge ? new QuorateError(error.message, "too-large", 413) : error;
}
