/** Remembers what an attempt has saved, so that its further requests send only what is new. */

import type { Change } from "./edit.js";

export type Changes = Map<string, Change>;

/** The lists of which a save has only the items that follow those of the named save. */
export interface Extension {
  save: string;
  keys: string[];
}

const OPENING_BRACKET = "[".charCodeAt(0);
const COMMA = ",".charCodeAt(0);

export class SavedChanges {
  readonly #written: Changes = new Map();
  // The name of the attempt's latest save, unless its outcome is unknown.
  #latest?: string;

  /** Leaves out the changes that have been saved. */
  unsaved(changes: Changes): Changes {
    return new Map([...changes].filter(([key, change]) => !isSame(this.#written.get(key), change)));
  }

  /** Returns what a save of these changes has to send. Call `onSaved` once it has committed. */
  begin(changes: Changes): { sent: Changes; extension?: Extension } {
    const save = this.#latest;
    const sent = this.unsaved(changes);
    const keys = [];
    for (const [key, change] of sent) {
      const data = save && addedItems(this.#written.get(key), change);
      if (data) {
        sent.set(key, { data, isAppend: true });
        keys.push(key);
      }
      // Until the cluster answers, it may have either version.
      this.#written.delete(key);
    }

    this.#latest = undefined;
    return { sent, extension: save && keys.length > 0 ? { save, keys } : undefined };
  }

  onSaved(name: string, changes: Changes): void {
    for (const [key, { data, isAppend }] of changes) this.#written.set(key, { data, isAppend });
    this.#latest = name;
  }
}

function isSame(saved: Change | undefined, { data, isAppend }: Change): boolean {
  if (saved?.isAppend !== isAppend) return false;
  return saved.data && data ? Buffer.compare(saved.data, data) === 0 : saved.data === data;
}

/** The new items, if a list has only grown since it was saved. */
function addedItems(saved: Change | undefined, { data, isAppend }: Change): Uint8Array | undefined {
  if (saved?.isAppend !== isAppend || saved.data?.[0] !== OPENING_BRACKET) return undefined;

  const end = saved.data.length - "]".length;
  if (data?.[end] !== COMMA) return undefined;
  if (Buffer.compare(saved.data.subarray(0, end), data.subarray(0, end)) !== 0) return undefined;
  return Buffer.concat([Buffer.from("["), data.subarray(end + ",".length)]);
}
