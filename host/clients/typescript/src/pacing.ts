/** Aligns the periodic requests of a worker's jobs, so that they can share a batch. */

/** The time between the requests of a stream. A reader does not notice this delay. */
export const STREAM_PERIOD_MS = 50;
/** The silence after which a stream's next part goes at once, like its first. */
export const STREAM_IDLE_MS = 1_000;

/** At most `periodMs`. All callers with that period get a wait that ends at the same moment. */
export function untilTick(periodMs: number): number {
  return Math.ceil(periodMs - (performance.now() % periodMs));
}
