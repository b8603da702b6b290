/** The parts of the requests about sessions that clients and workers share. */

import { type Query, segment, type Transport } from "../transport.js";
import type { Stored } from "../values.js";

interface StatePage {
  values: Record<string, Stored>;
  cursor?: string;
}

export function sessionPath(capability: string, name: string): string {
  return `/v1/sessions/${segment(capability)}/${segment(name)}`;
}

/** Reads all pages of a state. `path` is that of the session or of its current turn. */
export async function readState(
  http: Transport,
  path: string,
  query: Query,
  signal?: AbortSignal,
): Promise<Map<string, Stored>> {
  const request = { method: "GET", path: `${path}/state`, shape: { values: {} }, signal };
  const values = new Map<string, Stored>();
  let cursor: string | undefined;
  do {
    const page = await http.json<StatePage>({ ...request, query: { ...query, cursor } });
    for (const [key, value] of Object.entries(page.values)) values.set(key, value);
    cursor = page.cursor;
  } while (cursor);
  return values;
}
