/** What a task waits for when it suspends, and whether staying alive is cheaper. */

import type { Suspension } from "./host.js";
import type { Operation, Wait } from "./operation.js";

// The API's limit on the names of a suspension, and their share of a write.
const NAMES_MAX = 10_000;
const NAME_BYTES_MAX = 400 << 10;

// From this many entries, a handler stays alive for a short timer, since a replay would cost more.
const STAY_ENTRIES_MIN = 16;
// The length of such a timer, and the time by which the cluster may fire it late.
const SHORT_TIMER_MS = 1_000;
const TIMER_DELAY_MS = 250;
// For any other wait, it stays for as long as a replay would take, unless that is negligible.
const REPLAY_MS_PER_ENTRY = 0.1;
const REPLAY_MS_MIN = 10;
// An attempt stays only until it is this old, so that other tasks also get the slot.
const STAY_AGE_MS_MAX = 10_000;
const PAUSE_MS_MAX = 100;

export class Stay {
  readonly #deadline: number;

  constructor(runTimeoutMs = Infinity) {
    this.#deadline = performance.now() + Math.min(STAY_AGE_MS_MAX, runTimeoutMs / 2);
  }

  /** The time until the next read, if the waits are likely to end before a replay would. */
  pauseMs(waits: Iterable<Wait>, entries: number, waitedMs: number): number | undefined {
    const now = performance.now();
    if (entries < STAY_ENTRIES_MIN || now >= this.#deadline) return undefined;

    let soonest = Infinity;
    for (const wait of waits) {
      for (const { due = Infinity } of wait.pending) {
        if (due - now > -TIMER_DELAY_MS) soonest = Math.min(soonest, due - now);
      }
    }
    if (soonest <= SHORT_TIMER_MS && now + soonest < this.#deadline) {
      return Math.min(Math.max(soonest, -soonest / 2, 1), PAUSE_MS_MAX);
    }

    const replayMs = Math.min(entries * REPLAY_MS_PER_ENTRY, SHORT_TIMER_MS);
    if (replayMs < REPLAY_MS_MIN || waitedMs >= replayMs) return undefined;
    return Math.min(Math.max(waitedMs / 2, 2), PAUSE_MS_MAX);
  }
}

/** The entry whose change the operation waits for, if any. */
export function awaitedName({ state, name, backoff }: Operation): string | undefined {
  if (state === "backing-off") return backoff;
  return state === "pending" ? name : undefined;
}

/** The union of the waits. If that is too large, each contributes a part. */
export function union(all: Iterable<Wait>): Suspension {
  const waits = [...all].map(({ pending, needsAll }) => ({
    names: [...pending].flatMap((operation) => awaitedName(operation) ?? []),
    // A step's next try cannot wait for the rest of a join.
    needsAll: needsAll && ![...pending].some(({ state }) => state === "backing-off"),
  }));
  // A wait for any entry is only exact with all its names, so these get the space first.
  waits.sort((one, other) => Number(one.needsAll) - Number(other.needsAll));

  const on = new Set<string>();
  let need = Infinity;
  let bytes = 0;
  for (const [index, { names, needsAll }] of waits.entries()) {
    const shares = needsAll ? waits.length - index : 1;
    const namesMax = on.size + (NAMES_MAX - on.size) / shares;
    const bytesMax = bytes + (NAME_BYTES_MAX - bytes) / shares;
    let taken = 0;
    for (const name of names) {
      if (on.size >= namesMax || bytes >= bytesMax) break;
      if (!on.has(name)) bytes += Buffer.byteLength(JSON.stringify(name)) + 1;
      on.add(name);
      taken++;
    }
    need = Math.min(need, needsAll ? Math.max(taken, 1) : 1);
  }
  return { on: [...on], need };
}
