/** All that a turn has done to one key of its session's state. */

import { parse } from "../json.js";
import { libraryError } from "../permanence.js";
import { itemsOf, lastItems, listOf, typedItems, typedValue } from "../stored/companions.js";
import { recordsOfItems, recordsOfValue } from "../stored/companions.js";
import type { Typed, TypeRecord } from "../stored/companions.js";
import type { Packed } from "../stored/pack.js";

// The API's limit on a whole state.
const STATE_BYTES_MAX = 64 << 20;

/** An edit as it was at one moment, for a save or a completion. */
export interface Change {
  /** The new value, or for an append a JSON array of the items. `undefined` deletes the key. */
  data: Uint8Array | undefined;
  isAppend: boolean;
  /** Makes the companion's records, unless all is plain JSON. An append needs the stored items. */
  records?: (before: unknown[]) => TypeRecord[];
}

/** A key's stored value and its companion. Of a list, both may have only the end. */
export interface Committed {
  data?: Uint8Array;
  companion?: Uint8Array;
}

export class Edit {
  // The items are joined only for a request, which keeps many appends linear.
  readonly #items: Packed[] = [];
  #bytes = 0;

  private constructor(
    private readonly key: string,
    /** Whether the turn has set or deleted the key, so that its stored value does not matter. */
    readonly replaces: boolean,
    private readonly value?: Packed,
  ) {
    this.#grow(Buffer.byteLength(value?.json ?? ""));
  }

  static setting(key: string, value: Packed): Edit {
    return new Edit(key, true, value);
  }

  static deleting(key: string): Edit {
    return new Edit(key, true);
  }

  /** An edit that keeps the stored value, and has no items yet. */
  static keeping(key: string): Edit {
    return new Edit(key, false);
  }

  get deletes(): boolean {
    return this.replaces && !this.value && this.#items.length === 0;
  }

  append(item: Packed): void {
    // `value` comes from `JSON.stringify`, so it has no white space.
    if (this.value && !this.value.json.startsWith("[")) throw notAList(this.key);

    this.#grow(Buffer.byteLength(item.json) + ",".length);
    this.#items.push(item);
  }

  /** Takes back the item that was appended last, if any. */
  pop(): void {
    const item = this.#items.pop();
    if (item) this.#bytes -= Buffer.byteLength(item.json) + ",".length;
  }

  /** Returns a new copy of the value that the turn sees, or of its `last` items. */
  read(committed: Committed, last?: number): Typed | undefined {
    const { data, companion } = this.replaces ? ({} as Committed) : committed;
    const own = this.value && parsed(this.value);
    if (!data && !own && this.#items.length === 0) return undefined;

    const form = data ? decode(this.key, data) : own ? own.form : [];
    if (last === undefined && this.#items.length === 0) return own ?? typedValue(form, companion);
    if (!Array.isArray(form)) throw notAList(this.key);

    const earlier = own ? itemsOf(form, own.shape) : typedItems(form, companion, last);
    return listOf(lastItems(earlier.concat(lastItems(this.#items, last).map(parsed)), last));
  }

  toChange(): Change {
    const { value } = this;
    const items = [...this.#items];
    if (items.length === 0) {
      const records = value?.shape ? () => recordsOfValue(parsed(value)) : undefined;
      return { data: value && Buffer.from(value.json), isAppend: false, records };
    }

    const parts = [value?.json.slice(1, -1), ...items.map(({ json }) => json)].filter(Boolean);
    const change = { data: Buffer.from(`[${parts.join()}]`), isAppend: !this.replaces };
    if (!value?.shape && items.every(({ shape }) => !shape)) return change;

    const records = (before: unknown[]) => {
      const earlier = value ? itemsOf(JSON.parse(value.json) as unknown[], value.shape) : [];
      return recordsOfItems(before, earlier.concat(items.map(parsed)));
    };
    return { ...change, records };
  }

  #grow(bytes: number): void {
    const total = this.#bytes + bytes;
    if (total > STATE_BYTES_MAX) {
      throw libraryError(`the state's "${this.key}" has ${total} bytes; the limit is 64 MiB`);
    }
    this.#bytes = total;
  }
}

function parsed({ json, shape }: Packed): Typed {
  return { form: JSON.parse(json), shape };
}

function decode(key: string, data: Uint8Array): unknown {
  try {
    return parse(data);
  } catch (cause) {
    throw libraryError(`the state's "${key}" is not JSON`, { cause });
  }
}

function notAList(key: string): Error {
  return libraryError(`the state's "${key}" is not a list`);
}
