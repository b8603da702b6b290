/** A client's requests for the state of a session. */

import { TimedOutError } from "../errors.js";
import { COMPANION, companionOf, withContext } from "../stored/companions.js";
import { type Query, segment, type Transport } from "../transport.js";
import type { Stored } from "../values.js";

interface StatePage {
  values: Record<string, Stored>;
  cursor?: string;
  offset: number;
}

export function sessionPath(capability: string, name: string): string {
  return `/v1/sessions/${segment(capability)}/${segment(name)}`;
}

/** Reads all values of a session, or one with its companion, as they were at one time. */
export async function readTyped(
  http: Transport,
  path: string,
  { key, last }: { key?: string; last?: number },
): Promise<Map<string, Stored>> {
  const deadline = performance.now() + http.timeoutMs;
  let count = last;
  do {
    const [own, types] = await Promise.all([
      readPages(http, path, http.scope({ key, last: count })),
      key === undefined
        ? undefined
        : readPages(http, path, http.scope({ key: companionOf(key), last })),
    ]);
    const values = new Map([...own.values, ...(types?.values ?? [])]);
    const hasTypes = [...values.keys()].some((name) => name.startsWith(COMPANION));
    const isOneState = new Set([...own.offsets, ...(types?.offsets ?? [])]).size === 1;

    if (hasTypes && count !== withContext(last)) count = withContext(last);
    else if (isOneState || (key === undefined && !hasTypes)) return values;
  } while (performance.now() < deadline);

  throw new TimedOutError("the state changes faster than it can be read", "timeout");
}

/** The offsets of the pages differ if a turn has ended between them. */
async function readPages(http: Transport, path: string, query: Query) {
  const request = { method: "GET", path: `${path}/state`, shape: { values: {} } };
  const values = new Map<string, Stored>();
  const offsets: number[] = [];
  let cursor: string | undefined;
  do {
    const page = await http.json<StatePage>({ ...request, query: { ...query, cursor } });
    for (const [key, value] of Object.entries(page.values)) values.set(key, value);
    offsets.push(page.offset);
    cursor = page.cursor;
  } while (cursor);
  return { values, offsets };
}
