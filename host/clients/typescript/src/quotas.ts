/** Sets and lists quotas. */

import { noOtherOptions } from "./checks.js";
import type { QuotaOptions } from "./options.js";
import type { Quota } from "./records.js";
import type { Shape } from "./shape.js";
import { segment, type Transport } from "./transport.js";

export const QUOTA: Shape = { name: "string", quota: {}, usage: { running: "number" } };

export async function set(http: Transport, name: string, options: QuotaOptions): Promise<void> {
  const { queue, key, running, waiting, rate, burst, weight, ordered, stored, ...others } = options;
  noOtherOptions("setQuota", others);
  const path = `/v1/quotas/${segment(name)}`;
  // Older nodes reject `stored`, even if it is empty.
  const caps = Object.values(stored ?? {}).some((cap) => cap != null) ? stored : undefined;
  const body = { queue, key, running, waiting, rate, burst, weight, ordered, stored: caps };
  await http.command({ method: "PUT", path, query: http.scope(), once: true }, body);
}

export async function list(http: Transport): Promise<Quota[]> {
  const request = { method: "GET", path: "/v1/quotas", query: http.scope() };
  return (await http.json<{ quotas: Quota[] }>({ ...request, shape: { quotas: [QUOTA] } })).quotas;
}
