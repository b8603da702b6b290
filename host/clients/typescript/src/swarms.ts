/** Reads and watches a swarm's leader. */

import { unlessMissing } from "./problems.js";
import type { SwarmLeader } from "./records.js";
import type { Shape } from "./shape.js";
import { segment, type Transport } from "./transport.js";

interface Leadership {
  leader: SwarmLeader | null;
}

const LEADERSHIP: Shape = { swarm: "string", "leader?": { token: "number" } };

export async function leader(http: Transport, swarm: string): Promise<SwarmLeader | undefined> {
  const request = { method: "GET", path: `/v1/swarms/${segment(swarm)}/leader` };
  const read = http.json<Leadership>({ ...request, query: http.scope(), shape: LEADERSHIP });
  return (await read.catch(unlessMissing))?.leader ?? undefined;
}

export async function* leaders(
  http: Transport,
  swarm: string,
  signal?: AbortSignal,
): AsyncGenerator<SwarmLeader | undefined, void> {
  const [path, query] = [`/v1/swarms/${segment(swarm)}/leader`, http.scope({ watch: true })];
  const options = { shapes: { leader: LEADERSHIP }, signal, patient: true };
  let shown: { token?: number } | undefined;
  try {
    for await (const { name, data } of http.events(path, query, options)) {
      if (name !== "leader") continue;
      const current = (data as Leadership).leader ?? undefined;
      // Each connection starts with the current leader.
      if (shown && shown.token === current?.token) continue;
      shown = { token: current?.token };
      yield current;
    }
  } catch (error) {
    if (!signal?.aborted) throw error;
  }
}
