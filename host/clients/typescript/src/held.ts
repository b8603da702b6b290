/**
 * Releases the locks around a workflow's wait when its task suspends. Such a wait never ends, so no
 * `finally` block would, and the next attempt would wait for its own lock.
 */

import { sharedContext } from "./async-context.js";

const releases = sharedContext<readonly (() => Promise<void>)[]>("releases");

/** Runs `body`, and calls `release` if a wait within it is left for good. */
export function holding<T>(release: () => Promise<void>, body: () => T): T {
  return releases.run([...(releases.getStore() ?? []), release], body);
}

/** Returns a function that releases whatever the caller is holding. */
export function heldAcrossWaits(): () => void {
  const held = releases.getStore() ?? [];
  return () => {
    // A lock that cannot be released expires.
    for (const release of held) release().catch(() => undefined);
  };
}
