/**
 * A turn's view of its session's state, with the types that JSON lacks.
 *
 * A value and its companion must change together, and the companion of an appended item depends on
 * the stored ones. So the turn's changes stay here until a save or the result passes them to the core.
 */

import { invalid } from "../checks.js";
import type { StatePart } from "../core/messages.js";
import type { Answered, Port } from "../core/port.js";
import { parse } from "../json.js";
import { libraryError } from "../permanence.js";
import type { Schema } from "../schema.js";
import { COMPANION, companionOf, CONTEXT_ITEMS, withContext } from "../stored/companions.js";
import { pack, type Packed } from "../stored/pack.js";
import { restore } from "../stored/restore.js";
import { type Change, type Committed, Edit } from "./edit.js";

// The API's limit on a key.
const KEY_BYTES_MAX = 256;
// The core counts in 32 bits, which is more than any list has.
const ITEMS_MAX = 2 ** 31 - 1;

export interface ReadOptions {
  schema?: Schema;
  last?: number;
}

/** Gives the result of a read, with the changes that the turn has made by then. */
export type Loaded<T> = () => T;

export class TurnState {
  /** Resolves once the core has every save so far. */
  savesSent: Promise<unknown> = Promise.resolve();
  // The committed state cannot change during a turn, so each part is read once.
  readonly #values = new Map<string, Promise<Uint8Array | undefined>>();
  // The ends of lists, by their length and key.
  readonly #tails = new Map<string, Promise<Uint8Array | undefined>>();
  readonly #edits = new Map<string, Edit>();
  // The edits that have changed since the last call of `save`.
  readonly #unsaved = new Map<string, Edit>();

  constructor(private readonly port: Port) {}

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
    const { data } = await this.#read("keys");

    return () => {
      const keys = new Set(data && (parse(data) as string[]));
      for (const [key, edit] of this.#edits) {
        if (edit.deletes) keys.delete(key);
        else keys.add(key);
      }
      return [...keys].filter((key) => !key.startsWith(COMPANION)).sort();
    };
  }

  set(key: string, value: unknown): void {
    checkChange(key);
    this.#record(key, Edit.setting(key, packed(`the state's "${key}"`, value)));
  }

  /** Ignores the stored value even if it is at hand, because another attempt may not have it. */
  append(key: string, item: unknown): void {
    checkChange(key);

    const edit = this.#editOf(key);
    edit.append(packed(`the item for the state's "${key}"`, item));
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

  /** Commits the changes that the turn has made until now. */
  async save(): Promise<void> {
    const changes = this.#takeUnsaved();
    const sent = this.savesSent.then(async () => {
      await this.#send(changes);
      return { done: this.port.request((request) => ({ save: request })) };
    });
    this.savesSent = sent.catch(() => undefined);

    const { done } = await this.port.hold(sent);
    await done;
  }

  /** Passes on the changes that commit with the turn's result. */
  async finish(): Promise<void> {
    await this.savesSent;
    await this.port.hold(this.#send(this.#takeUnsaved()));
  }

  /** An append has all of the turn's items. */
  #takeUnsaved(): [string, Change][] {
    const edits = [...this.#unsaved];
    this.#unsaved.clear();
    return edits.map(([key, edit]) => [key, edit.toChange()]);
  }

  async #send(changes: readonly [string, Change][]): Promise<void> {
    for (const [key, change] of changes) {
      const { isAppend, records } = change;
      const made = records?.(isAppend ? await this.#context(key) : []) ?? [];
      this.#sendOne(key, change);

      // A new value must remove the types of the stored one, and of one that the turn has saved.
      const data = made.length > 0 ? Buffer.from(JSON.stringify(made)) : undefined;
      if (data || !isAppend) this.#sendOne(companionOf(key), { data, isAppend });
    }
  }

  #sendOne(key: string, change: Change): void {
    const data = change.data && this.port.attach(change.data);
    this.port.send(data && change.isAppend ? { set_appended: { key, data } } : { set: { key, data } });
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
    if (last === undefined) {
      const [data, companion] = await Promise.all([this.#value(key), this.#value(companionOf(key))]);
      return { data, companion };
    }

    const companion = await this.#tail(companionOf(key), last);
    return { data: await this.#tail(key, companion ? (withContext(last) ?? 0) : last), companion };
  }

  #editOf(key: string): Edit {
    return this.#edits.get(key) ?? Edit.keeping(key);
  }

  #record(key: string, edit: Edit): void {
    this.#edits.set(key, edit);
    this.#unsaved.set(key, edit);
  }

  #value(key: string): Promise<Uint8Array | undefined> {
    const value = this.#values.get(key) ?? this.#read({ value: key }).then(({ data }) => data);
    this.#values.set(key, value);
    return value;
  }

  /** Returns at least the `last` items of a list, or else the key's whole value. */
  #tail(key: string, last: number): Promise<Uint8Array | undefined> {
    const id = `${last}/${key}`;
    const tail = this.#tails.get(id) ?? this.#values.get(key) ?? this.#readTail(key, last);
    this.#tails.set(id, tail);
    return tail;
  }

  async #readTail(key: string, last: number): Promise<Uint8Array | undefined> {
    const { data, error } = await this.#read({ last: [key, Math.min(last, ITEMS_MAX)] });
    // The value is no list. With the whole value, the read ends in the same way as in an attempt
    // that has the value at hand.
    return error === undefined ? data : this.#value(key);
  }

  #read(part: StatePart): Promise<Answered> {
    return this.port.request((request) => ({ read: { request, part } }));
  }
}

function packed(what: string, value: unknown): Packed {
  if (value === undefined) throw libraryError(`${what} is undefined; use null`);
  try {
    return pack(value);
  } catch (error) {
    throw libraryError(`${what} is invalid: ${(error as Error).message}`);
  }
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
