/** A turn's view of its session's state, and the changes that commit with its result. */

import { invalid } from "../checks.js";
import { parse, stringifyForTask } from "../json.js";
import { libraryError } from "../permanence.js";
import { type Schema, validated } from "../schema.js";
import { fromInline, INLINE_BYTES_MAX, type Stored, toInline } from "../values.js";
import type { Engine } from "../workflow/engine.js";
import type { HeldLease, Turn } from "../workflow/host.js";

// The API's limits on a key, and on a whole state.
const KEY_BYTES_MAX = 256;
const STATE_BYTES_MAX = 64 << 20;
// Further values become blobs, so that a completion fits into nginx's default limit of 1 MiB.
const INLINE_TOTAL_BYTES_MAX = 512 << 10;
// A shorter value takes less space than a reference to a blob.
const BLOB_BYTES_MIN = 64;
// The blobs that one turn uploads at a time.
const UPLOADS_MAX = 8;

/** The values that a turn has set. `undefined` deletes its key. */
export type Changes = Map<string, Uint8Array | undefined>;

/** Gives the result of a read, with the changes that the turn has made by then. */
export type Loaded<T> = () => T;

export class TurnState {
  // The committed state cannot change during a turn, so each part is read once.
  #all?: Promise<Map<string, Stored>>;
  readonly #fetched = new Map<string, Promise<Uint8Array | undefined>>();
  readonly #changes: Changes = new Map();
  // The changes since the last call of `save`.
  #unsaved: Changes = new Map();

  constructor(
    private readonly engine: Engine,
    private readonly lease: HeldLease,
    turn: Turn,
    private readonly signal: AbortSignal,
  ) {
    if (turn.state) this.#all = Promise.resolve(new Map(Object.entries(turn.state)));
  }

  async get(key: string, fallback: unknown, schema?: Schema): Promise<Loaded<unknown>> {
    checkKey(key);
    const isChanged = this.#changes.has(key);
    if (!isChanged && !this.#fetched.has(key)) this.#fetched.set(key, this.#fetch(key));
    const committed = isChanged ? undefined : await this.#fetched.get(key);

    return () => {
      const data = this.#changes.has(key) ? this.#changes.get(key) : committed;
      return data ? decode(key, data, schema) : fallback;
    };
  }

  async keys(): Promise<Loaded<string[]>> {
    const committed = await (this.#all ??= this.#read());

    return () => {
      const keys = new Set(committed.keys());
      for (const [key, data] of this.#changes) {
        if (data) keys.add(key);
        else keys.delete(key);
      }
      return [...keys].sort();
    };
  }

  set(key: string, value: unknown): void {
    checkKey(key);
    const data = Buffer.from(stringifyForTask(`the state's "${key}"`, value));
    if (data.length > STATE_BYTES_MAX) {
      throw libraryError(`the state's "${key}" has ${data.length} bytes; the limit is 64 MiB`);
    }
    this.#changes.set(key, data);
    this.#unsaved.set(key, data);
  }

  delete(key: string): void {
    checkKey(key);
    this.#changes.set(key, undefined);
    this.#unsaved.set(key, undefined);
  }

  /** The changes since the last call. */
  takeUnsaved(): Changes {
    const unsaved = this.#unsaved;
    this.#unsaved = new Map();
    return unsaved;
  }

  /** The `state` of a completion, which has the saved changes too. */
  async encodeChanges(
    eventBytes: number,
    isReplayable: boolean,
  ): Promise<Record<string, Stored | null> | undefined> {
    if (this.#changes.size === 0) return undefined;
    return this.encode(this.#changes, eventBytes, isReplayable);
  }

  /** Uploads the large values, and returns the `state` of a request that also has events. */
  async encode(
    changes: Changes,
    eventBytes: number,
    isReplayable: boolean,
  ): Promise<Record<string, Stored | null>> {
    // Escaping may double the size of the events.
    let space = INLINE_TOTAL_BYTES_MAX - 2 * eventBytes;
    for (const key of changes.keys()) space -= Buffer.byteLength(key);

    const encoded = new Map<string, Stored | null>();
    const large = new Map<string, Uint8Array>();
    for (const [key, data] of changes) {
      if (data && data.length > Math.max(BLOB_BYTES_MIN, Math.min(space, INLINE_BYTES_MAX))) {
        large.set(key, data);
      } else {
        encoded.set(key, data ? toInline(data) : null);
        space -= data?.length ?? 0;
      }
    }

    const action = `store the state of task ${this.lease.task}`;
    const options = { asBlob: true, isReplayable };
    const left = large.entries();
    const uploadTheRest = async () => {
      for (const [key, data] of left) {
        encoded.set(key, await this.engine.upload(action, this.signal, data, options));
      }
    };
    await Promise.all(Array.from({ length: Math.min(large.size, UPLOADS_MAX) }, uploadTheRest));
    return Object.fromEntries(encoded);
  }

  async #fetch(key: string): Promise<Uint8Array | undefined> {
    const stored = (await (this.#all ?? this.#read(key))).get(key);
    if (!stored || !("blob" in stored)) return stored && fromInline(stored);
    return this.#persist("fetch", () => this.engine.host.loadValue(stored));
  }

  #read(key?: string): Promise<Map<string, Stored>> {
    return this.#persist("read", () => this.engine.host.readState(this.lease, key, this.signal));
  }

  #persist<T>(verb: string, request: () => Promise<T>): Promise<T> {
    const action = `${verb} the state of task ${this.lease.task}`;
    return this.engine.persist(action, this.signal, request);
  }
}

function decode(key: string, data: Uint8Array, schema?: Schema): unknown {
  let value;
  try {
    value = parse(data);
  } catch (cause) {
    throw libraryError(`the state's "${key}" is not JSON`, { cause });
  }
  return schema ? validated(schema, value, `the state's "${key}"`) : value;
}

function checkKey(key: unknown): void {
  const isText = typeof key === "string" && key !== "" && !/\p{Surrogate}/u.test(key);
  if (isText && Buffer.byteLength(key) <= KEY_BYTES_MAX) return;
  throw libraryError(invalid("key", `1 to ${KEY_BYTES_MAX} bytes of text`, key).message);
}
