/** The journals of a worker's suspended tasks, so that a wake-up reads only what has changed. */

import type { JournalEntry } from "../records.js";

// Beyond this estimate of their memory, the journals that were cached first are dropped.
const BYTES_MAX = 32 << 20;
// A shorter journal fits in the one read that a wake-up needs anyway.
const ENTRIES_MIN = 16;
const ENTRY_OVERHEAD_BYTES = 400;

export interface Cached {
  entries: JournalEntry[];
  /** The last settled entry. The copy is valid only if the cluster still has that. */
  anchor: JournalEntry;
  bytes: number;
}

export class JournalCache {
  readonly #journals = new Map<string, Cached>();
  #bytes = 0;

  take(task: string): Cached | undefined {
    const cached = this.#journals.get(task);
    this.#journals.delete(task);
    this.#bytes -= cached?.bytes ?? 0;
    return cached;
  }

  put(task: string, entries: JournalEntry[]): void {
    this.take(task);
    if (entries.length < ENTRIES_MIN) return;

    let bytes = 0;
    let anchor: JournalEntry | undefined;
    for (const entry of entries) {
      // A retry of the task removes such entries, and reads do not show removals.
      if (entry.kind === "cancel" || (entry.task && entry.error !== undefined)) return;
      const { text, base64 } = (entry.value ?? {}) as { text?: string; base64?: string };
      bytes += ENTRY_OVERHEAD_BYTES + (text ?? base64 ?? "").length + (entry.types?.length ?? 0);
      const isLasting = entry.settled !== undefined && !entry.name.startsWith("$");
      if (isLasting && entry.seq > (anchor?.seq ?? 0)) anchor = entry;
    }
    if (!anchor || bytes > BYTES_MAX) return;

    this.#journals.set(task, { entries, anchor, bytes });
    this.#bytes += bytes;
    for (const oldest of this.#journals.keys()) {
      if (this.#bytes <= BYTES_MAX) break;
      this.take(oldest);
    }
  }
}
