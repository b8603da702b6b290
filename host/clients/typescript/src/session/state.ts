/** A turn's view of its session's state, and the changes that commit with its result. */

import { invalid } from "../checks.js";
import { stringifyForTask } from "../json.js";
import { libraryError } from "../permanence.js";
import { hasKind } from "../problems.js";
import { type Schema, validated } from "../schema.js";
import { fromInline, INLINE_BYTES_MAX, type Stored, toInline } from "../values.js";
import type { Engine } from "../workflow/engine.js";
import type { HeldLease, StateQuery, StateWrite, Turn } from "../workflow/host.js";
import { type Change, Edit } from "./edit.js";

// The API's limit on a key.
const KEY_BYTES_MAX = 256;
// Further values become blobs, so that a completion fits into nginx's default limit of 1 MiB.
const INLINE_TOTAL_BYTES_MAX = 512 << 10;
// A shorter value takes less space than a reference to a blob.
const BLOB_BYTES_MIN = 64;
// The blobs that one turn uploads at a time.
const UPLOADS_MAX = 8;

export type Changes = Map<string, Change>;

export interface ReadOptions {
  schema?: Schema;
  last?: number;
}

/** Gives the result of a read, with the changes that the turn has made by then. */
export type Loaded<T> = () => T;

export class TurnState {
  // The committed state cannot change during a turn, so each part is read once.
  #all?: Promise<Map<string, Stored>>;
  readonly #fetched = new Map<string, Promise<Uint8Array | undefined>>();
  // The ends of lists, by their length and key.
  readonly #tails = new Map<string, Promise<Uint8Array | undefined>>();
  readonly #edits = new Map<string, Edit>();
  // The edits that have changed since the last call of `save`.
  readonly #unsaved = new Map<string, Edit>();

  constructor(
    private readonly engine: Engine,
    private readonly lease: HeldLease,
    turn: Turn,
    private readonly signal: AbortSignal,
  ) {
    if (turn.state) this.#all = Promise.resolve(new Map(Object.entries(turn.state)));
  }

  async get(key: string, fallback: unknown, options: ReadOptions): Promise<Loaded<unknown>> {
    const { schema, last } = options;
    checkKey(key);

    let committed: Uint8Array | undefined;
    if (!this.#edits.get(key)?.replaces) {
      committed = await (last === undefined ? this.#value(key) : this.#tail(key, last));
    }

    return () => {
      const value = this.#editOf(key).read(committed, last);
      if (value === undefined) return fallback;
      return schema ? validated(schema, value, `the state's "${key}"`) : value;
    };
  }

  async keys(): Promise<Loaded<string[]>> {
    const committed = await (this.#all ??= this.#read({}));

    return () => {
      const keys = new Set(committed.keys());
      for (const [key, edit] of this.#edits) {
        if (edit.deletes) keys.delete(key);
        else keys.add(key);
      }
      return [...keys].sort();
    };
  }

  set(key: string, value: unknown): void {
    checkKey(key);
    this.#record(key, Edit.setting(key, stringifyForTask(`the state's "${key}"`, value)));
  }

  /** Ignores the stored value even if it is at hand, because another attempt may not have it. */
  append(key: string, item: unknown): void {
    checkKey(key);
    const json = stringifyForTask(`the item for the state's "${key}"`, item);

    const edit = this.#editOf(key);
    edit.append(json);
    this.#record(key, edit);
  }

  delete(key: string): void {
    checkKey(key);
    this.#record(key, Edit.deleting(key));
  }

  /** The keys that have changed since the last call. An append has all of the turn's items. */
  takeUnsaved(): Changes {
    const unsaved = changesOf(this.#unsaved);
    this.#unsaved.clear();
    return unsaved;
  }

  /** The changes for a completion, which has the saved ones too. */
  async encodeChanges(eventBytes: number, isReplayable: boolean): Promise<StateWrite | undefined> {
    if (this.#edits.size === 0) return undefined;
    return this.encode(changesOf(this.#edits), eventBytes, isReplayable);
  }

  /** Uploads the large values, and returns the fields for a request that also has events. */
  async encode(changes: Changes, eventBytes: number, isReplayable: boolean): Promise<StateWrite> {
    const state = new Map<string, Stored | null>();
    const append = new Map<string, Stored>();
    for (const [key, stored] of await this.#store(changes, eventBytes, isReplayable)) {
      if (stored && changes.get(key)?.isAppend) append.set(key, stored);
      else state.set(key, stored);
    }

    // Older nodes reject `append` even if it is empty.
    if (append.size === 0) return { state: Object.fromEntries(state) };
    return { state: Object.fromEntries(state), append: Object.fromEntries(append) };
  }

  #editOf(key: string): Edit {
    return this.#edits.get(key) ?? Edit.keeping(key);
  }

  #record(key: string, edit: Edit): void {
    this.#edits.set(key, edit);
    this.#unsaved.set(key, edit);
  }

  async #store(
    changes: Changes,
    eventBytes: number,
    isReplayable: boolean,
  ): Promise<Map<string, Stored | null>> {
    // Escaping may double the size of the events.
    let space = INLINE_TOTAL_BYTES_MAX - 2 * eventBytes;
    for (const key of changes.keys()) space -= Buffer.byteLength(key);

    const encoded = new Map<string, Stored | null>();
    const large = new Map<string, Uint8Array>();
    for (const [key, { data }] of changes) {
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
    return encoded;
  }

  #value(key: string): Promise<Uint8Array | undefined> {
    const value = this.#fetched.get(key) ?? this.#fetch(key);
    this.#fetched.set(key, value);
    return value;
  }

  /** Returns at least the `last` items of a list, or else the key's whole value. */
  #tail(key: string, last: number): Promise<Uint8Array | undefined> {
    const id = `${last}/${key}`;
    const tail = this.#tails.get(id) ?? this.#fetched.get(key) ?? this.#fetchTail(key, last);
    this.#tails.set(id, tail);
    return tail;
  }

  async #fetch(key: string): Promise<Uint8Array | undefined> {
    const values = await (this.#all ?? this.#read({ key }));
    return this.#load(values.get(key));
  }

  async #fetchTail(key: string, last: number): Promise<Uint8Array | undefined> {
    if (this.#all) {
      const stored = (await this.#all).get(key);
      if (!stored || !("blob" in stored)) return this.#value(key);
    }

    try {
      const values = await this.#read({ key, last });
      return await this.#load(values.get(key));
    } catch (error) {
      if (!hasKind(error, "invalid")) throw error;
      // The value is no list, or the node is too old. With the whole value, the read ends in the
      // same way as in an attempt that has the value at hand.
      return this.#value(key);
    }
  }

  async #load(stored: Stored | undefined): Promise<Uint8Array | undefined> {
    if (!stored || !("blob" in stored)) return stored && fromInline(stored);
    return this.#persist("fetch", () => this.engine.host.loadValue(stored));
  }

  #read(query: StateQuery): Promise<Map<string, Stored>> {
    return this.#persist("read", () => this.engine.host.readState(this.lease, query, this.signal));
  }

  #persist<T>(verb: string, request: () => Promise<T>): Promise<T> {
    const action = `${verb} the state of task ${this.lease.task}`;
    return this.engine.persist(action, this.signal, request);
  }
}

function changesOf(edits: ReadonlyMap<string, Edit>): Changes {
  return new Map([...edits].map(([key, edit]) => [key, edit.toChange()]));
}

function checkKey(key: unknown): void {
  const isText = typeof key === "string" && key !== "" && !/\p{Surrogate}/u.test(key);
  if (isText && Buffer.byteLength(key) <= KEY_BYTES_MAX) return;
  throw libraryError(invalid("key", `1 to ${KEY_BYTES_MAX} bytes of text`, key).message);
}
