/** The key-value store. */

import { stringify } from "./json.js";
import type { KeyWriter } from "./key-writer.js";
import type { DeleteOptions, PutOptions, WatchOptions } from "./options.js";
import { unlessMissing } from "./problems.js";
import type { Shape } from "./shape.js";
import { pageSize, type Query, segment, type Transport } from "./transport.js";
import { type Change, encode, Entry, type KeyRecord, type Listing } from "./values.js";

const KEY: Shape = { key: "string", value: {}, modified: "string" };

export async function get(http: Transport, key: string): Promise<Entry | undefined> {
  const request = { method: "GET", path: `/v1/kv/${segment(key)}`, query: http.scope() };
  const read = http.json<KeyRecord>({ ...request, shape: KEY });
  return read.then((record) => new Entry(record), unlessMissing);
}

export async function put(writer: KeyWriter, key: string, value: unknown, options: PutOptions) {
  const { ifAbsent, ifVersion: version, ifModified: modified, lease } = options;
  const done = await writer.send<{ put: { revision: string } }>({
    method: "PUT",
    path: `/v1/kv/${segment(key)}`,
    query: { absent: ifAbsent || undefined, version, modified, lease: lease?.id },
    ...encode(value),
    shape: { put: { revision: "string" } },
  });
  return done.put.revision;
}

export async function remove(writer: KeyWriter, key: string, options: DeleteOptions) {
  const done = await writer.send<{ deleted: { count: number } }>({
    method: "DELETE",
    path: `/v1/kv/${segment(key)}`,
    query: { version: options.ifVersion, modified: options.ifModified },
    shape: { deleted: { count: "number" } },
  });
  return done.deleted.count > 0;
}

export async function txn(
  writer: KeyWriter,
  body: object,
): Promise<{ held: boolean; results: unknown[] }> {
  const json = stringify(body);
  // A range delete can be refused as busy, and under a number each retry would get that answer.
  const needsKey = json.includes('"delete-range":');
  const reads = json.includes('"get":');
  const request = { method: "POST", path: "/v1/kv:txn", data: Buffer.from(json) };
  return writer.send({ ...request, shape: { held: "boolean" } }, { needsKey, reads });
}

export async function list(http: Transport, prefix: string): Promise<Listing> {
  type Page = { keys: KeyRecord[]; as_of: string; cursor?: string };
  const request = { method: "GET", path: "/v1/kv" };
  const shape: Shape = { keys: [KEY], as_of: "string" };
  const read = (cursor?: string) => {
    const query = http.scope({ prefix, cursor, limit: pageSize(cursor) });
    return http.json<Page>({ ...request, query, shape });
  };

  let page = await read();
  const listing: Listing = { entries: [], revision: page.as_of };
  for (; ; page = await read(page.cursor)) {
    for (const record of page.keys) listing.entries.push(new Entry(record));
    if (!page.cursor) return listing;
  }
}

export async function watch(http: Transport, key: string, options: WatchOptions) {
  const { prefix, after, signal } = options;
  const query = http.scope({ [prefix ? "prefix" : "key"]: key, after });
  if (after === undefined) {
    for await (const { id } of http.events("/v1/kv:watch", query, { shapes: {}, signal })) {
      if (!id) continue;
      query.after = id;
      break;
    }
  }
  return changes(http, query, signal);
}

async function* changes(
  http: Transport,
  query: Query,
  signal?: AbortSignal,
): AsyncGenerator<Change, void> {
  const shapes: Record<string, Shape> = { put: KEY, deleted: { key: "string" } };
  const events = http.events("/v1/kv:watch", query, { shapes, signal, patient: true });
  try {
    for await (const { name, id: revision, data } of events) {
      if (revision) query.after = revision;
      const record = data as KeyRecord;
      if (name === "put") yield { key: record.key, revision, entry: new Entry(record) };
      if (name === "deleted") yield { key: record.key, revision };
    }
  } catch (error) {
    if (!signal?.aborted) throw error;
  }
}
