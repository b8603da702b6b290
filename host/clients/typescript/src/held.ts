/** Knows which locks a handler, or one try of a step, is holding. */

import { sharedContext } from "./async-context.js";

export interface HeldLock {
  readonly name: string;
  readonly isReleased: boolean;
  /** Releases the lock in the background, for code that will never get as far as that. */
  abandon(): void;
}

interface Place {
  holder?: Holder;
  /** The locks of the `withLock` blocks around the caller. */
  blocks: readonly HeldLock[];
}

const places = sharedContext<Place>("locks");

/** An attempt's handler, or one try of a step. */
export class Holder {
  /** The locks from `client.lock`. They have no block, so they count for every branch. */
  readonly locks = new Set<HeldLock>();
  /** The error of a lock that had been lost when it was released. */
  loss?: Error;

  /** Runs `body` as this holder. The locks around the caller, such as a worker's, are not its own. */
  run<T>(body: () => T): T {
    return places.run({ holder: this, blocks: [] }, body);
  }

  /** This holder's locks that the caller is under. */
  held(): HeldLock[] {
    const place = places.getStore();
    const blocks = place?.holder === this ? place.blocks : [];
    return [...blocks, ...this.locks].filter(({ isReleased }) => !isReleased);
  }
}

export function currentHolder(): Holder | undefined {
  return places.getStore()?.holder;
}

/** Runs the block of a `withLock`. */
export function underLock<T>(lock: HeldLock, body: () => T): T {
  const place = places.getStore();
  return places.run({ holder: place?.holder, blocks: [...(place?.blocks ?? []), lock] }, body);
}
