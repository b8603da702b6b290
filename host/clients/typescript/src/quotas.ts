/** Sets and reads quotas. */

import { noOtherOptions } from "./checks.js";
import type { QuotaOptions } from "./options.js";
import type { Quota } from "./records.js";
import type { Shape } from "./shape.js";
import { segment, type Transport } from "./transport.js";

const QUOTA: Shape = { name: "string", quota: {}, usage: { running: "number" } };

// The names of the fields that nodes have sent in definitions. A later release may add some, and a
// definition that was read can be set again without losing them. Any other name is a misspelling.
const fieldsOfNodes = new Set<string>();

function noteFields(read: Quota): Quota {
  for (const field of Object.keys(read.quota)) fieldsOfNodes.add(field);
  return read;
}

export async function set(http: Transport, name: string, options: QuotaOptions): Promise<void> {
  const { queue, key, running, waiting, rate, burst, weight, ordered, stored, ...others } = options;
  const misspelled = Object.entries(others).filter(([field]) => !fieldsOfNodes.has(field));
  noOtherOptions("setQuota", Object.fromEntries(misspelled));

  const path = `/v1/quotas/${segment(name)}`;
  const limits = { running, waiting, rate, burst, weight, ordered, stored: stored ?? undefined };
  const body = { queue, key, ...limits, ...others };
  await http.command({ method: "PUT", path, query: http.scope(), once: true }, body);
}

export async function get(http: Transport, name: string): Promise<Quota> {
  const request = { method: "GET", path: `/v1/quotas/${segment(name)}`, query: http.scope() };
  return noteFields(await http.json<Quota>({ ...request, shape: QUOTA }));
}

export async function list(http: Transport): Promise<Quota[]> {
  const request = { method: "GET", path: "/v1/quotas", query: http.scope() };
  const { quotas } = await http.json<{ quotas: Quota[] }>({
    ...request,
    shape: { quotas: [QUOTA] },
  });
  return quotas.map(noteFields);
}
