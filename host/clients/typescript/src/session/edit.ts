/** All that a turn has done to one key of its session's state. */

import { parse } from "../json.js";
import { libraryError } from "../permanence.js";

// The API's limit on a whole state.
const STATE_BYTES_MAX = 64 << 20;
const OPENING_BRACKET = "[".charCodeAt(0);

/** An edit as it was at one moment, for a save or a completion. */
export interface Change {
  /** The new value, or for an append a JSON array of the items. `undefined` deletes the key. */
  data: Uint8Array | undefined;
  isAppend: boolean;
}

export class Edit {
  // The items are joined only for a request, which keeps many appends linear.
  readonly #items: string[] = [];
  #bytes = 0;

  private constructor(
    private readonly key: string,
    /** Whether the turn has set or deleted the key, so that its stored value does not matter. */
    readonly replaces: boolean,
    private readonly value?: Buffer,
  ) {
    this.#grow(value?.length ?? 0);
  }

  static setting(key: string, json: string): Edit {
    return new Edit(key, true, Buffer.from(json));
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

  append(json: string): void {
    // `value` comes from `JSON.stringify`, so it has no white space.
    if (this.value && this.value[0] !== OPENING_BRACKET) throw notAList(this.key);

    this.#grow(Buffer.byteLength(json) + ",".length);
    this.#items.push(json);
  }

  /** Returns a new copy of the value that the turn sees, or of its `last` items. */
  read(stored: Uint8Array | undefined, last?: number): unknown {
    const data = this.replaces ? this.value : stored;
    if (!data && this.#items.length === 0) return undefined;

    const value = data ? decode(this.key, data) : [];
    if (last === undefined && this.#items.length === 0) return value;
    if (!Array.isArray(value)) throw notAList(this.key);

    const added = lastItems(this.#items, last).map((json): unknown => JSON.parse(json));
    return lastItems(value.concat(added), last);
  }

  toChange(): Change {
    if (this.#items.length === 0) return { data: this.value, isAppend: false };

    const earlier = this.value?.subarray(1, -1).toString();
    const parts = earlier ? [earlier, ...this.#items] : this.#items;
    return { data: Buffer.from(`[${parts.join()}]`), isAppend: !this.replaces };
  }

  #grow(bytes: number): void {
    const total = this.#bytes + bytes;
    if (total > STATE_BYTES_MAX) {
      throw libraryError(`the state's "${this.key}" has ${total} bytes; the limit is 64 MiB`);
    }
    this.#bytes = total;
  }
}

/** Without a `count`, returns all items. */
function lastItems<T>(list: T[], count: number | undefined): T[] {
  // `slice(-0)` would return the whole list.
  return count === undefined ? list : list.slice(Math.max(list.length - count, 0));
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
