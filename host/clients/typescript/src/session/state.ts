/** A turn's view of its session's state, and the changes that commit with its result. */

import { invalid } from "../checks.js";
import { parse } from "../json.js";
import { libraryError } from "../permanence.js";
import { hasKind } from "../problems.js";
import type { Schema } from "../schema.js";
import { COMPANION, companionOf, CONTEXT_ITEMS, withContext } from "../stored/companions.js";
import { pack, type Packed } from "../stored/pack.js";
import { restore } from "../stored/restore.js";
import { fromInline, INLINE_BYTES_MAX, type Stored, toInline } from "../values.js";
import type { Engine } from "../workflow/engine.js";
import type { HeldLease, StateQuery, StateWrite, Turn } from "../workflow/host.js";
import { type Change, type Committed, Edit } from "./edit.js";
import { type Changes, SavedChanges } from "./saved.js";

// The API's limit on a key.
const KEY_BYTES_MAX = 256;
// Further values become blobs, so that a completion fits into nginx's default limit of 1 MiB.
const INLINE_TOTAL_BYTES_MAX = 512 << 10;
// A shorter value takes less space than a reference to a blob.
const BLOB_BYTES_MIN = 64;
// The blobs that one turn uploads at a time.
const UPLOADS_MAX = 8;

export interface ReadOptions {
  schema?: Schema;
  last?: number;
}

/** Gives the result of a read, with the changes that the turn has made by then. */
export type Loaded<T> = () => T;

export class TurnState {
  readonly saved = new SavedChanges();
  // The committed state cannot change during a turn, so each part is read once.
  #all?: Promise<Map<string, Stored>>;
  readonly #fetched = new Map<string, Promise<Uint8Array | undefined>>();
  // The ends of lists, by their length and key.
  readonly #tails = new Map<string, Promise<Uint8Array | undefined>>();
  readonly #edits = new Map<string, Edit>();
  // The edits that have changed since the last call of `save`.
  readonly #unsaved = new Map<string, Edit>();
  // The keys to which the turn has given more than plain JSON, even if it has replaced that.
  readonly #typed = new Set<string>();

  constructor(
    private readonly engine: Engine,
    private readonly lease: HeldLease,
    private readonly turn: Turn,
    private readonly signal: AbortSignal,
  ) {
    if (turn.state) this.#all = Promise.resolve(new Map(Object.entries(turn.state)));
  }

  async get(key: string, fallback: unknown, options: ReadOptions): Promise<Loaded<unknown>> {
    const { schema, last } = options;
    checkKey(key);

    const committed = this.#edits.get(key)?.replaces ? {} : await this.#committed(key, last);

    return () => {
      const typed = this.#editOf(key).read(committed, last);
      return typed ? restore(typed, schema, `the state's "${key}"`) : fallback;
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
      return [...keys].filter((key) => !key.startsWith(COMPANION)).sort();
    };
  }

  set(key: string, value: unknown): void {
    checkChange(key);
    this.#record(key, Edit.setting(key, this.#pack(key, `the state's "${key}"`, value)));
  }

  /** Ignores the stored value even if it is at hand, because another attempt may not have it. */
  append(key: string, item: unknown): void {
    checkChange(key);
    const packed = this.#pack(key, `the item for the state's "${key}"`, item);

    const edit = this.#editOf(key);
    edit.append(packed);
    this.#record(key, edit);
  }

  replaceLast(key: string, item: unknown): void {
    this.#edits.get(key)?.pop();
    this.append(key, item);
  }

  delete(key: string): void {
    checkChange(key);
    this.#record(key, Edit.deleting(key));
  }

  /** The keys that have changed since the last call. An append has all of the turn's items. */
  takeUnsaved(): Changes {
    const unsaved = changesOf(this.#unsaved);
    this.#unsaved.clear();
    return unsaved;
  }

  /** The changes for a completion, which go over the saved ones. */
  async encodeChanges(eventBytes: number, isReplayable: boolean): Promise<StateWrite | undefined> {
    if (this.#edits.size === 0) return undefined;
    const changes = this.saved.unsaved(await this.withCompanions(changesOf(this.#edits)));
    return this.encode(changes, eventBytes, isReplayable);
  }

  async withCompanions(own: Changes): Promise<Changes> {
    const changes = new Map(own);
    for (const [key, change] of own) {
      if (this.#changesCompanion(key, change)) {
        changes.set(companionOf(key), await this.#companionChange(key, change));
      }
    }
    return changes;
  }

  /** Uploads the large values, and returns the fields for a request that also has events. */
  async encode(changes: Changes, eventBytes: number, isReplayable: boolean): Promise<StateWrite> {
    const state = new Map<string, Stored | null>();
    const append = new Map<string, Stored>();
    for (const [key, stored] of await this.#store(changes, eventBytes, isReplayable)) {
      if (stored && changes.get(key)?.isAppend) append.set(key, stored);
      else state.set(key, stored);
    }

    return { state: Object.fromEntries(state), append: Object.fromEntries(append) };
  }

  #pack(key: string, what: string, value: unknown): Packed {
    if (value === undefined) throw libraryError(`${what} is undefined; use null`);
    try {
      const packed = pack(value);
      if (packed.shape) this.#typed.add(key);
      return packed;
    } catch (error) {
      throw libraryError(`${what} is invalid: ${(error as Error).message}`);
    }
  }

  /** A new value must remove the types of the stored one, and of one that the turn has saved. */
  #changesCompanion(key: string, { isAppend, records }: Change): boolean {
    if (isAppend) return records !== undefined;
    const { state } = this.turn;
    return this.#typed.has(key) || !state || Object.hasOwn(state, companionOf(key));
  }

  async #companionChange(key: string, { isAppend, records }: Change): Promise<Change> {
    const made = records?.(isAppend ? await this.#context(key) : []) ?? [];
    const deletes = made.length === 0 && !isAppend;
    return { data: deletes ? undefined : Buffer.from(JSON.stringify(made)), isAppend };
  }

  /** The end of a stored list, which the digests of new items cover. */
  async #context(key: string): Promise<unknown[]> {
    const isLongEnough = ([id]: [string, unknown]) =>
      id.slice(id.indexOf("/") + 1) === key && parseInt(id) >= CONTEXT_ITEMS;
    const data = await ([...this.#tails].find(isLongEnough)?.[1] ?? this.#tail(key, CONTEXT_ITEMS));

    // The cluster refuses an append to anything but a list.
    try {
      const form = data && parse(data);
      return Array.isArray(form) ? form : [];
    } catch {
      return [];
    }
  }

  async #committed(key: string, last: number | undefined): Promise<Committed> {
    const read = (name: string, count: number | undefined) =>
      count === undefined ? this.#value(name) : this.#tail(name, count);
    const companion = await read(companionOf(key), last);
    return { data: await read(key, companion ? withContext(last) : last), companion };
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
      // The value is no list. With the whole value, the read ends in the same way as in an attempt
      // that has the value at hand.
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

function checkChange(key: string): void {
  checkKey(key);
  if (key.startsWith(COMPANION)) {
    throw libraryError(`keys of the state that start with ${COMPANION} are reserved`);
  }
}

function checkKey(key: unknown): void {
  const isText = typeof key === "string" && key !== "" && !/\p{Surrogate}/u.test(key);
  if (isText && Buffer.byteLength(key) <= KEY_BYTES_MAX) return;
  throw libraryError(invalid("key", `1 to ${KEY_BYTES_MAX} bytes of text`, key).message);
}
