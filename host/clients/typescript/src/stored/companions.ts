/**
 * Keeps the shapes of a session's value under a second key, its companion.
 *
 * A companion is a list of records, each with a shape and the digests of the JSON that it is for. So
 * no shape applies to what another program has written since. `docs/reference/session-protocol.md`
 * specifies the format.
 */

import { createHash } from "node:crypto";

import { parse } from "../json.js";
import { isSame, isStructure, itemShapes, type Shape } from "./shapes.js";

export const COMPANION = "$types/";
/** An item's digest also covers this many items before it, which tell equal items apart. */
export const CONTEXT_ITEMS = 8;

// The API's limit on a key.
const KEY_BYTES_MAX = 256;
const DIGEST_LENGTH = 16;
// Bounds what a read of a list's last items fetches in vain.
const RECORD_DIGESTS_MAX = 64;

export type TypeRecord = [shape: Shape, digests: string];

/** A value as it is stored. */
export interface Typed {
  form: unknown;
  shape: Shape;
}

export function companionOf(key: string): string {
  if (Buffer.byteLength(COMPANION + key) <= KEY_BYTES_MAX) return COMPANION + key;
  return COMPANION + createHash("sha256").update(key).digest("hex");
}

/** The number of items to read, so that the `last` ones can be restored. */
export function withContext(last: number | undefined): number | undefined {
  return last && Math.min(last + CONTEXT_ITEMS, Number.MAX_SAFE_INTEGER);
}

/** Without a `count`, returns all items. */
export function lastItems<T>(list: T[], count: number | undefined): T[] {
  // `slice(-0)` would return the whole list.
  return count === undefined ? list : list.slice(Math.max(list.length - count, 0));
}

export function itemsOf(forms: unknown[], shape: Shape): Typed[] {
  return itemShapes(shape, forms.length).map((own, index) => ({ form: forms[index], shape: own }));
}

/** A list's items get records of their own, because it may grow or be read in part. */
export function recordsOfValue({ form, shape }: Typed): TypeRecord[] {
  if (!Array.isArray(form)) return [[shape, valueDigest(form)]];

  const records = recordsOfItems([], itemsOf(form, shape));
  return isStructure(shape) ? records : [[shape, valueDigest(form)], ...records];
}

/** `before` has the items that precede `items`, or at least the last `CONTEXT_ITEMS`. */
export function recordsOfItems(before: unknown[], items: Typed[]): TypeRecord[] {
  const forms = [...lastItems(before, CONTEXT_ITEMS), ...items.map(({ form }) => form)];
  const digests = lastItems(itemDigests(forms), items.length);

  const records: TypeRecord[] = [];
  for (const [index, { shape }] of items.entries()) {
    if (shape === null) continue;
    const digest = digests[index] as string;
    const latest = records.at(-1);
    const hasSpace = latest && latest[1].length < RECORD_DIGESTS_MAX * DIGEST_LENGTH;
    if (hasSpace && isSame(latest[0], shape)) latest[1] += digest;
    else records.push([shape, digest]);
  }
  return records;
}

/** Finds the shape of a whole value. */
export function typedValue(form: unknown, companion: Uint8Array | undefined): Typed {
  const byDigest = shapesByDigest(companion);
  if (byDigest.size === 0) return { form, shape: null };

  const shape = byDigest.get(valueDigest(form))?.at(-1) ?? null;
  return shape || !Array.isArray(form) ? { form, shape } : listOf(matchItems(form, byDigest));
}

/** Finds the shapes of a list's items, or of its `last` ones from at least `withContext(last)`. */
export function typedItems(
  forms: unknown[],
  companion: Uint8Array | undefined,
  last?: number,
): Typed[] {
  const byDigest = shapesByDigest(companion);
  if (byDigest.size === 0) return itemsOf(lastItems(forms, last), null);
  return matchItems(forms, byDigest, last);
}

export function listOf(items: Typed[]): Typed {
  const typed = [...items.entries()].filter(([, { shape }]) => shape !== null);
  const members = Object.fromEntries(typed.map(([index, { shape }]) => [index, shape]));
  return { form: items.map(({ form }) => form), shape: typed.length > 0 ? members : null };
}

function matchItems(all: unknown[], byDigest: Map<string, Shape[]>, last = all.length): Typed[] {
  const forms = lastItems(all, last + CONTEXT_ITEMS);
  const pairs = itemDigests(forms).map((digest, index) => ({ digest, form: forms[index] }));

  // Items may differ only in their shapes. So each uses up its record.
  return lastItems(pairs, last)
    .reverse()
    .map(({ digest, form }) => ({ form, shape: byDigest.get(digest)?.pop() ?? null }))
    .reverse();
}

function shapesByDigest(companion: Uint8Array | undefined): Map<string, Shape[]> {
  const byDigest = new Map<string, Shape[]>();
  try {
    for (const [shape, digests] of companion ? (parse(companion) as TypeRecord[]) : []) {
      for (let start = 0; start < digests.length; start += DIGEST_LENGTH) {
        const digest = digests.slice(start, start + DIGEST_LENGTH);
        const shapes = byDigest.get(digest) ?? [];
        shapes.push(shape);
        byDigest.set(digest, shapes);
      }
    }
  } catch {
    // Another program has used the key.
    byDigest.clear();
  }
  return byDigest;
}

function valueDigest(form: unknown): string {
  return checksum(JSON.stringify(form)) + checksum("value");
}

function itemDigests(forms: unknown[]): string[] {
  const sums = forms.map((form) => checksum(JSON.stringify(form)));
  const context = (index: number) => sums.slice(Math.max(index - CONTEXT_ITEMS, 0), index).join("");
  return sums.map((own, index) => own + checksum(context(index)));
}

const CRC_TABLE = Int32Array.from({ length: 256 }, (_, byte) => {
  let crc = byte;
  for (let bit = 0; bit < 8; bit++) crc = crc & 1 ? 0xedb88320 ^ (crc >>> 1) : crc >>> 1;
  return crc;
});

/** CRC-32, which is fast enough in the sandbox's interpreter too. Node.js 18 has none. */
function checksum(text: string): string {
  const bytes = Buffer.from(text);
  let crc = -1;
  for (let at = 0; at < bytes.length; at++) {
    crc = (CRC_TABLE[(crc ^ (bytes[at] as number)) & 0xff] as number) ^ (crc >>> 8);
  }
  return (~crc >>> 0).toString(16).padStart(8, "0");
}
