// The search for tasks that are failing but not paused. The node has no filter for them.

import { get } from "../api.js";

/** The tasks that one request returns. The overview repeats its requests at every refresh. */
export const SCAN_MAX = 100;
/** In a cursor, the part of a source that has been read to its end. */
const DONE = "-";

/** Between a step's tries, its run is suspended or still leased, and not `retrying`. */
const SOURCES = [{ state: "retrying", paused: false }, { state: "leased" }, { waiting: true }];

const isFailing = ({ state, run }) => !run?.paused && (state === "retrying" || run?.failing);

/**
 * One page of the failing tasks that match `query`. Its cursor has a part for each source.
 * `suspended` is the page of all suspended tasks that the search examined.
 */
export async function findFailing({ cursor = "", ...query }) {
  const cursors = cursor.split(",");
  const read = (source, index) =>
    cursors[index] === DONE
      ? { tasks: [] }
      : get("/v1/tasks", { ...query, ...source, cursor: cursors[index], limit: SCAN_MAX });
  const pages = await Promise.all(SOURCES.map(read));

  // A task that changes its state between two requests is in both.
  const found = pages.flatMap((page) => page.tasks).filter(isFailing);
  const tasks = [...new Map(found.map((task) => [task.id, task])).values()];
  const next = pages.map((page) => page.cursor ?? DONE);
  return {
    tasks: tasks.sort((a, b) => b.created - a.created),
    cursor: next.some((part) => part !== DONE) && next.join(),
    counts: pages.find((page) => page.counts)?.counts ?? {},
    suspended: pages.at(-1),
  };
}
