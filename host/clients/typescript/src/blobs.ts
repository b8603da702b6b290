/** Uploads and downloads blobs. */

import { webcrypto } from "node:crypto";

import { UnavailableError } from "./errors.js";
import { type Request, segment, type Transport } from "./transport.js";
import { encode } from "./values.js";

// The time for which one node may transfer a blob.
const WAIT_MS = 60_000;
// A transfer that stands still for this long, plus a second for each MiB of an upload, has stalled.
const STALL_MS = 10_000;

/** Returns the blob's SHA-256. */
export async function putBlob(
  http: Transport,
  data: Uint8Array,
  more?: Partial<Request>,
): Promise<string> {
  const body = encode(data);
  const stallMs = STALL_MS + (1_000 * body.data.byteLength) / 2 ** 20;
  const request = { method: "PUT", path: "/v1/blobs", ...body, waitMs: WAIT_MS, stallMs, ...more };

  const shape = { sha256: "string" } as const;
  return (await http.json<{ sha256: string }>({ ...request, shape })).sha256;
}

export async function getBlob(
  http: Transport,
  sha256: string,
  more?: Partial<Request>,
): Promise<Uint8Array> {
  const path = `/v1/blobs/${segment(sha256)}`;
  const request = { method: "GET", path, waitMs: WAIT_MS, stallMs: STALL_MS, ...more };

  return http.bytes(request, async (data) => {
    // Unlike `createHash`, this is native code in a node's sandbox too.
    const digest = Buffer.from(await webcrypto.subtle.digest("SHA-256", data));
    if (sha256.toLowerCase().endsWith(digest.toString("hex"))) return;
    throw new UnavailableError(`blob ${sha256} arrived corrupt; fetch it again`, "unavailable");
  });
}
