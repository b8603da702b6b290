/** Ids that differ even between clones of a process, as from a snapshot of a virtual machine. */

import { createHash, randomUUID } from "node:crypto";

/** 32 hex digits. Clones share the state of the random generator, so the clocks are mixed in. */
export function uniqueId(): string {
  const seed = `${randomUUID()} ${process.pid} ${Date.now()} ${process.hrtime.bigint()}`;
  return createHash("sha256").update(seed).digest("hex").slice(0, 32);
}

/** A new idempotency key, in the form of a version 4 UUID. */
export function uniqueKey(): string {
  return uniqueId().replace(/^(.{8})(.{4}).(.{3}).(.{3})/, "$1-$2-4$3-8$4-");
}
