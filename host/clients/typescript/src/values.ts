/** The values that requests take and return. */

import { types } from "node:util";

import { identify } from "./copies.js";
import { parse, stringify } from "./json.js";
import { libraryError } from "./permanence.js";

/** A larger payload is stored as a blob. */
export const INLINE_BYTES_MAX = 64 << 10;
/** The API's limit on a blob, and on all chunks of a call. */
export const OUTPUT_BYTES_MAX = 64 << 20;

/** An input, a result or a value. */
export class Payload {
  static {
    identify(this, "Payload");
  }

  constructor(readonly data: Uint8Array) {}

  /** The content, decoded as UTF-8. Throws if it is not valid. */
  get text(): string {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(this.data);
  }

  /** The content, parsed as JSON in UTF-8. It may start with a byte order mark. */
  json<T = unknown>(): T {
    return parse(this.data) as T;
  }
}

export type Inline = { text: string } | { base64: string };
export type Stored = Inline | { blob: string; size: number };

/**
 * Returns the bytes and the media type of bytes, text, `undefined` or any JSON value. A value that
 * JSON would lose is an error.
 */
export function encode(value: unknown): { data: Uint8Array; contentType: string } {
  const binary = (data: Uint8Array) => ({ data, contentType: "application/octet-stream" });
  if (value === undefined) return binary(new Uint8Array());
  if (value instanceof Payload) return binary(value.data);
  if (types.isAnyArrayBuffer(value)) return binary(new Uint8Array(value));
  if (ArrayBuffer.isView(value)) {
    return binary(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
  }
  if (typeof value === "string") {
    return { data: Buffer.from(value), contentType: "text/plain; charset=utf-8" };
  }
  return { data: Buffer.from(stringify(value)), contentType: "application/json" };
}

/** Throws if a handler's output is too large, which another attempt would not change. */
export function checkSize(bytes: number, limit = OUTPUT_BYTES_MAX): void {
  if (bytes <= limit) return;
  throw libraryError(`the output has ${bytes} bytes; the limit is ${limit >> 20} MiB`);
}

export function toInline(data: Uint8Array): Inline {
  return { base64: Buffer.from(data).toString("base64") };
}

export function fromInline(payload: Inline): Uint8Array {
  return "text" in payload ? Buffer.from(payload.text) : Buffer.from(payload.base64, "base64");
}

export function hasText(payload: Stored | undefined, text: string): boolean {
  if (!payload || "blob" in payload) return false;
  return Buffer.from(text).equals(fromInline(payload));
}

export type TaskState =
  "queued" | "leased" | "retrying" | "completed" | "dead-letter" | "cancelled";

/** A task's record, as the API returns it. Times are microseconds since 1970. */
export interface Task {
  id: string;
  state: TaskState;
  attempts: number;
  failures: number;
  error?: string;
  result?: Stored;
  spec: Record<string, unknown>;
  created: number;
  finished?: number;
  /** Present if the task has a journal or a parent. */
  workflow?: WorkflowSummary;
  /** Present while the task is suspended. Its state is then `queued`. */
  waiting?: Waiting;
  run?: RunSummary;
}

/** Returns a task's fairness key, or `undefined` if the task has none. */
export function fairnessKeyOf(task: Task): string | undefined {
  return task.spec.fairness_key as string | undefined;
}

/** A run's version, and the state of its failures and of its cancel. */
export interface RunSummary {
  /** The version of the worker that had the latest attempt. */
  version?: string;
  /** Whether the run pauses on failure. */
  pauses?: boolean;
  /** Whether only `retry` resumes the paused run, because another attempt could repeat an effect. */
  until_retry?: boolean;
  /** The steps with `once` that have started and have no result. */
  in_doubt?: string[];
  /** The time at which the run paused. Its state is then `retrying`, and its `error` says why. */
  paused?: number;
  /** The time at which the run began to wait, while it does. */
  suspended?: number;
  /** The step that has failed and has no result yet, with its tries in all attempts. */
  failing?: { step: string; tries: number; error: string };
  /** A graceful cancel, which has no `outcome` while it lasts. */
  cancel?: {
    stop?: boolean;
    outcome?: "compensated" | "completed" | "failed" | "out-of-time" | "aborted";
  };
  /** The number of stored events that were emitted outside steps. */
  stored_outside_steps?: number;
}

/** A task's place in a workflow, and the size of its journal. */
export interface WorkflowSummary {
  /** The task that spawned this one, and this one's name there. */
  parent?: string;
  name?: string;
  entries: number;
  settled: number;
  /** Whether a graceful cancel is in progress. */
  cancelling: boolean;
}

/** A suspended task waits until `need` more entries have settled. `on` has the first few. */
export interface Waiting {
  need: number;
  on: string[];
}

export interface KeyRecord {
  key: string;
  value: Inline;
  version: number;
  modified: string;
}

/** A key with its value. */
export class Entry extends Payload {
  readonly key: string;
  readonly version: number;
  /** The revision of the latest write. */
  readonly modified: string;

  constructor(record: KeyRecord) {
    super(fromInline(record.value));
    this.key = record.key;
    this.version = record.version;
    this.modified = record.modified;
  }
}

/** The keys under a prefix. A watch that starts after `revision` misses no change. */
export interface Listing {
  entries: Entry[];
  revision: string;
}

/** A change to a key. `entry` is missing if the key was deleted. */
export interface Change {
  key: string;
  revision: string;
  entry?: Entry;
}

/** One member's reply to a broadcast: a result or an error. */
export interface Reply {
  name: string;
  result?: Payload;
  error?: string;
}

/** The outcome of a broadcast. */
export interface Broadcast {
  delivered: number;
  replies: Reply[];
  missing: { name: string; reason: string }[];
  unanswered: { name: string; reason: string }[];
}

/** A piece of a task's output. */
export interface OutputChunk {
  data: Uint8Array;
  /** `data` as UTF-8. A character that is split between chunks belongs to the later one. */
  text: string;
  attempt: number;
  /** The number of bytes before this chunk. With `restarts`, 0 voids any earlier chunks. */
  offset: number;
}

/** What a task's running attempt has last reported. */
export interface Progress {
  /** From 0 to 1. */
  done: number;
  note: string;
}

/** A gossip key. A write that passes `clock` replaces exactly these values. */
export interface GossipEntry {
  key: string;
  /** Several after concurrent writes, and none if a watch reports the key's deletion. */
  values: Payload[];
  clock: string;
}

/** A gossip key after a write. */
export interface GossipWritten {
  /** The number of values that the key has now. */
  siblings: number;
  /** The clock for the next write. It is missing if the key has other values: read those first. */
  clock?: string;
}
