/** Compares what a handler asks for with what earlier attempts recorded. */

import { PermanentError } from "../errors.js";
import { withOrigin } from "../permanence.js";
import type { EntryKind, JournalEntry } from "../records.js";
import { factsOf } from "./cause.js";
import { type Addition, isEarlySignal } from "./journal.js";

export const RETRY = "$retry/";
const TIMER = "$timer/";
const DIVERGED = "$diverged";
// A handler that does much outside its steps would otherwise get a mark for each of them.
const MARKS_MAX = 100;

/** A replay has taken another path than the journal shows. */
export class Diverged extends PermanentError {
  override name = "Diverged";

  constructor(message: string) {
    super(message);
    withOrigin("library", this);
  }
}

export function note(name: string, value: unknown, fields?: object): Addition {
  return { name, kind: "step", fields, data: Buffer.from(JSON.stringify(value)) };
}

/** The number of the try, and the step, that a note about a retry is for. */
export function retryOf(name: string): [number, string] | undefined {
  const found = /^\$retry\/(\d+)\/(.*)$/s.exec(name);
  return found ? [Number(found[1]), found[2] ?? ""] : undefined;
}

export class History {
  readonly #notes = new Set<string>();
  // The steps and children that this attempt has not asked for.
  readonly #unasked = new Set<string>();
  // Those, and the signals and sleeps.
  readonly #ahead = new Set<string>();
  // The signals and sleeps alone, with their kinds.
  readonly #unaskedWaits = new Map<string, EntryKind>();
  readonly #patches = new Map<string, number>();
  readonly #tries = new Map<string, number>();
  // The entries that began after a native timer, with the milliseconds that this took.
  readonly #marks = new Map<string, number>();
  #markCount = 0;

  constructor(entries: ReadonlyMap<string, JournalEntry> = new Map()) {
    for (const [name, entry] of entries) {
      if (name.startsWith("$")) this.#addNote(entry, entries);
      else if (entry.kind !== "dependency" && !isEarlySignal(entry)) this.#addOwn(entry);
    }
    this.#markCount = this.#marks.size;
  }

  #addNote(entry: JournalEntry, entries: ReadonlyMap<string, JournalEntry>): void {
    this.#notes.add(entry.name);

    const [number, step] = retryOf(entry.name) ?? [];
    const marked = entry.name.startsWith(TIMER) && entry.name.slice(TIMER.length);
    if (number !== undefined && step) this.#tries.set(step, Math.max(this.tries(step), number + 1));
    if (marked && entries.has(marked)) {
      this.#marks.set(marked, Number(factsOf(entry).waited_ms) || 0);
    }
  }

  #addOwn(entry: JournalEntry): void {
    if (entry.kind === "step" || entry.kind === "child") this.#unasked.add(entry.name);
    else this.#unaskedWaits.set(entry.name, entry.kind);
    this.#ahead.add(entry.name);
  }

  onAsked(name: string): void {
    this.#unasked.delete(name);
    this.#marks.delete(name);
    this.#ahead.delete(name);
    this.#unaskedWaits.delete(name);
  }

  /** A recorded step or child that the handler has not asked for. */
  get skipped(): string | undefined {
    return this.#unasked.values().next().value;
  }

  /** An entry which shows that an earlier attempt got further than this one has. */
  get ahead(): string | undefined {
    return this.#ahead.values().next().value;
  }

  tries(step: string): number {
    return this.#tries.get(step) ?? 0;
  }

  /** Returns the answer to one call, and the note that has to record it. */
  patched(name: string): { isTrue: boolean; record?: Addition } {
    const calls = this.#patches.get(name) ?? 0;
    this.#patches.set(name, calls + 1);

    const key = `$patch/${calls}/${name}`;
    if (this.#notes.has(key) || this.#ahead.size > 0) return { isTrue: this.#notes.has(key) };
    return { isTrue: true, record: { ...note(key, true), isRequired: true } };
  }

  mark(name: string, waitedMs: number): Addition | undefined {
    if (++this.#markCount > MARKS_MAX) return undefined;
    return note(TIMER + name, { waited_ms: Math.round(waitedMs) });
  }

  /** The time that a native timer may need to begin a marked entry again, if one is left. */
  get timerHoldMs(): number | undefined {
    return this.#marks.size > 0 ? 1.25 * Math.max(...this.#marks.values()) + 1_000 : undefined;
  }

  forgetMarks(): void {
    this.#marks.clear();
    this.#unaskedWaits.clear();
  }

  missedTimer(next: string): Diverged {
    const [marked] = this.#marks.keys();
    return new Diverged(
      `the replay diverged: it would begin "${next}", but never asked for "${marked}", which an ` +
        "earlier attempt began after a timer or other event outside the journal; replace native " +
        "timers with `timeoutMs`, or with `job.sleep` in `job.first`",
    );
  }

  /** `next` is the entry that the handler is about to begin. */
  divergence(next: string | undefined): Diverged | undefined {
    if (this.skipped === undefined) return undefined;
    const action = next === undefined ? "ended" : `began "${next}"`;
    return new Diverged(
      `the replay diverged: it ${action} without asking for the recorded "${this.skipped}"; ` +
        "guard changed code with `job.patched`, and move whatever can differ between attempts " +
        "into a step",
    );
  }

  /** Like `divergence`, for a signal that an earlier attempt has awaited, or also for a sleep. */
  skippedWait(next: string | undefined, countsSleeps: boolean): Diverged | undefined {
    // The wait may follow a native timer that has not fired in this attempt.
    if (this.#marks.size > 0) return undefined;

    for (const [name, kind] of this.#unaskedWaits) {
      if (kind === "sleep" && !countsSleeps) continue;
      const action = next === undefined ? "end" : `begin "${next}"`;
      return new Diverged(
        `the replay diverged: it would ${action} without asking for the ${kind} "${name}", which ` +
          "an earlier attempt awaited; roll the code back, or guard the change with `job.patched`",
      );
    }
    return undefined;
  }

  /** The divergence, if any, of a checked replay that can go no further or has thrown `error`. */
  verdict(next: string | undefined, error?: string): Diverged | undefined {
    const missing = this.skipped ?? this.ahead;
    if (missing === undefined) return undefined;
    if (next === undefined) {
      const cause = error === undefined ? "" : `, and throws ${error}`;
      return new Diverged(`it no longer asks for the recorded "${missing}"${cause}`);
    }
    return new Diverged(
      `it would begin "${next}" in its past, before it asks for the recorded "${missing}"; ` +
        "guard the change with `job.patched`",
    );
  }

  /** The note for `task why`, unless an earlier attempt has written one. */
  warning(divergence: Diverged): Addition | undefined {
    return this.#notes.has(DIVERGED) ? undefined : note(DIVERGED, divergence.message);
  }
}
