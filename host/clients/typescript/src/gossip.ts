/** Gossip keys, which every node reads and writes without a quorum. */

import { duration, noOtherOptions } from "./checks.js";
import type { GossipDeleteOptions, GossipPutOptions, GossipWatchOptions } from "./options.js";
import { isTransient, unlessMissing } from "./problems.js";
import type { Shape } from "./shape.js";
import { collect, type Request, segment, type Transport } from "./transport.js";
import { encode, fromInline, Payload } from "./values.js";
import type { GossipEntry, GossipWritten, Inline } from "./values.js";

type GossipRecord = Omit<GossipEntry, "values"> & { values: Inline[] };

const RECORD: Shape = { key: "string", values: [{}], clock: "string" };

function entryOf({ key, values, clock }: GossipRecord): GossipEntry {
  return { key, values: values.map((value) => new Payload(fromInline(value))), clock };
}

export async function get(http: Transport, key: string): Promise<GossipEntry | undefined> {
  const request = { method: "GET", path: `/v1/gossip/${segment(key)}`, query: http.scope() };
  return http.json<GossipRecord>({ ...request, shape: RECORD }).then(entryOf, unlessMissing);
}

export async function put(http: Transport, key: string, value: unknown, options: GossipPutOptions) {
  const { clock, lww, ttlMs, ...others } = options;
  noOtherOptions("gossipPut", others);
  const query = { clock, lww: lww || undefined, ttl_ms: duration("ttlMs", ttlMs) };
  return write(http, key, { method: "PUT", query, ...encode(value) });
}

export async function remove(http: Transport, key: string, options: GossipDeleteOptions) {
  const { clock, ...others } = options;
  noOtherOptions("gossipDelete", others);
  return write(http, key, { method: "DELETE", query: { clock } });
}

async function write(
  http: Transport,
  key: string,
  request: Omit<Request, "path">,
): Promise<GossipWritten> {
  const { siblings, clock } = await http.json<GossipWritten>({
    ...request,
    path: `/v1/gossip/${segment(key)}`,
    query: http.scope(request.query),
    once: true,
    shape: { siblings: "number" },
  });
  return { siblings, clock: clock ?? undefined };
}

export async function list(http: Transport, prefix: string, signal?: AbortSignal) {
  const records = http.pages<GossipRecord>("/v1/gossip", { prefix }, "entries", RECORD, { signal });
  return (await collect(records)).map(entryOf);
}

export async function watch(http: Transport, prefix: string, options: GossipWatchOptions) {
  const { initial, signal, ...others } = options;
  noOtherOptions("gossipWatch", others);
  const known = new KnownKeys();
  if (!initial) known.replace(await list(http, prefix, signal));
  return changes(http, prefix, known, signal);
}

/** A node's watch cannot resume, so each connection starts by comparing a listing with `known`. */
async function* changes(
  http: Transport,
  prefix: string,
  known: KnownKeys,
  signal?: AbortSignal,
): AsyncGenerator<GossipEntry, void> {
  const options = { shapes: { put: RECORD, deleted: RECORD }, signal, patient: true };
  for (;;) {
    try {
      const events = http.events("/v1/gossip:watch", http.scope({ prefix }), options);
      for await (const { name, data } of events) {
        if (name === "open") yield* known.replace(await list(http, prefix, signal));
        else if (data) yield* known.update([entryOf(data as GossipRecord)]);
      }
    } catch (error) {
      if (signal?.aborted) return;
      if (!isTransient(error)) throw error;
    }
  }
}

/** The state of each existing key that a watch's reader knows. Each method returns the news. */
class KnownKeys {
  // A value that expires changes the number of values, but not the clock.
  readonly #states = new Map<string, { clock: string; count: number }>();

  update(entries: GossipEntry[]): GossipEntry[] {
    return entries.filter(({ key, values: { length: count }, clock }) => {
      if (count === 0) return this.#states.delete(key);
      const before = this.#states.get(key);
      this.#states.set(key, { clock, count });
      return before?.clock !== clock || before.count !== count;
    });
  }

  replace(listing: GossipEntry[]): GossipEntry[] {
    const listed = new Set(listing.map(({ key }) => key));
    const gone = [...this.#states].filter(([key]) => !listed.has(key));
    const deletions = gone.map(([key, { clock }]) => ({ key, values: [], clock }));
    return this.update([...deletions, ...listing]);
  }
}
