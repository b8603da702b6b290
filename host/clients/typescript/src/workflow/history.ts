/** Compares what a handler asks for with what earlier attempts recorded. */

import type { JournalEntry } from "../records.js";
import { factsOf } from "./cause.js";
import { MustPause } from "./failure-mode.js";
import { type Addition, isEarlySignal } from "./journal.js";
import { RUNNING, TRIED, UPGRADED } from "./notes.js";

export const RETRY = "$retry/";
const TIMER = "$timer/";
const DIVERGED = "$diverged";
// A handler that does much outside its steps would otherwise get a mark for each of them.
const MARKS_MAX = 100;

/** A replay has taken another path than the journal shows. */
export class Diverged extends MustPause {
  override name = "Diverged";
}

type Entries = ReadonlyMap<string, JournalEntry>;

/** Something that an earlier attempt has begun. For a step without a result, `entry` is a note. */
interface Begun {
  name: string;
  entry: JournalEntry;
}

export function note(name: string, value: unknown, fields?: object): Addition {
  return { name, kind: "step", fields, data: Buffer.from(JSON.stringify(value)) };
}

/** The number of the try, and the step, that a note about a retry is for. */
export function retryOf(name: string): [number, string] | undefined {
  const found = /^\$retry\/(\d+)\/(.*)$/s.exec(name);
  return found ? [Number(found[1]), found[2] ?? ""] : undefined;
}

/** The command that makes a run forget an entry, and go on from there. */
export function retryCommand(task: string, name: string): string {
  const argument = /^[\w./-]+$/.test(name) ? name : `'${name.replaceAll("'", `'\\''`)}'`;
  return `\`quorate task retry ${task} --from ${argument}\``;
}

/** Whether this entry shows that the handler has begun a step, a child or a wait. */
export function showsWork(entry: JournalEntry): boolean {
  return isOwn(entry) || triedStepOf(entry) !== undefined || entry.name.startsWith(RETRY);
}

/** Whether a worker of release 0.1.0 has written this entry. */
export function precedesUpgrade(entry: JournalEntry | undefined, entries: Entries): boolean {
  const upgraded = entries.get(UPGRADED);
  if (!entry || !upgraded) return false;
  // A step's `created` is only an estimate of its start.
  const written = entry.kind === "step" ? (entry.settled ?? entry.created) : entry.created;
  return written < upgraded.created;
}

function isOwn(entry: JournalEntry): boolean {
  return !entry.name.startsWith("$") && entry.kind !== "dependency" && !isEarlySignal(entry);
}

function isWait({ kind }: JournalEntry): boolean {
  return kind === "signal" || kind === "sleep";
}

function triedStepOf({ name }: JournalEntry): string | undefined {
  const prefix = [TRIED, RUNNING].find((one) => name.startsWith(one));
  return prefix && name.slice(prefix.length);
}

function describe({ name, entry }: Begun): string {
  if (isWait(entry)) return `the ${entry.kind} "${name}", which an earlier attempt awaited`;
  if (isOwn(entry)) return `the recorded "${name}"`;
  return `the step "${name}", which an earlier attempt tried`;
}

export class History {
  readonly #notes = new Set<string>();
  // What earlier attempts have begun and this one has not asked for, in the journal's order.
  readonly #ahead = new Map<string, JournalEntry>();
  // The highest `seq` among the entries that this attempt has asked for.
  #askedSeq = 0;
  #countsWaits = true;
  readonly #patches = new Map<string, number>();
  readonly #tries = new Map<string, number>();
  // The entries that began after a native timer, with the milliseconds that this took.
  readonly #marks = new Map<string, number>();
  #markCount = 0;

  constructor(
    private readonly task: string,
    private readonly entries: Entries,
  ) {
    for (const entry of entries.values()) {
      if (entry.name.startsWith("$")) this.#addNote(entry);
      else if (isOwn(entry)) this.#ahead.set(entry.name, entry);
    }
    this.#markCount = this.#marks.size;
  }

  #addNote(entry: JournalEntry): void {
    this.#notes.add(entry.name);

    const [number, step] = retryOf(entry.name) ?? [];
    if (number !== undefined && step) this.#tries.set(step, Math.max(this.tries(step), number + 1));

    const marked = entry.name.startsWith(TIMER) && entry.name.slice(TIMER.length);
    if (marked && this.entries.has(marked)) {
      this.#marks.set(marked, Number(factsOf(entry).waited_ms) || 0);
    }

    // Under another name, the step would repeat its effect with another idempotency key.
    const tried = triedStepOf(entry);
    const outcome = tried === undefined ? undefined : this.entries.get(tried);
    if (tried !== undefined && !(outcome && isOwn(outcome))) this.#ahead.set(tried, entry);
  }

  onAsked(name: string): void {
    this.#askedSeq = Math.max(this.#askedSeq, this.#ahead.get(name)?.seq ?? 0);
    this.#ahead.delete(name);
    this.#marks.delete(name);
  }

  /** Whether the handler has yet to ask for something that an earlier attempt began. */
  hasSkipped(countsWaits: boolean): boolean {
    return this.#skipped(countsWaits) !== undefined;
  }

  #skipped(countsWaits: boolean, beforeSeq = Infinity): Begun | undefined {
    for (const [name, entry] of this.#ahead) {
      const counts = (countsWaits || !isWait(entry)) && entry.seq < beforeSeq;
      if (counts && !this.#wasSkippedBeforeUpgrade(entry)) return { name, entry };
    }
    return undefined;
  }

  /** Release 0.1.0 went on past a skipped wait in silence, and past anything else with a note. */
  #wasSkippedBeforeUpgrade(entry: JournalEntry): boolean {
    const wasAllowed = isWait(entry) || this.#notes.has(DIVERGED);
    return wasAllowed && entry.seq < this.#askedSeq && precedesUpgrade(entry, this.entries);
  }

  /** False while a wait may only be missing because a native timer has not fired in this attempt. */
  get canCheckWaits(): boolean {
    return this.#countsWaits && this.#marks.size === 0;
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
    return { isTrue: true, record: note(key, true) };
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
    this.#countsWaits = false;
  }

  missedTimer(next: string): Diverged {
    const [marked = ""] = this.#marks.keys();
    return new Diverged(
      `the replay diverged: it would begin "${next}", but never asked for "${marked}", which an ` +
        "earlier attempt began after a timer or other event outside the journal; replace native " +
        "timers with `timeoutMs`, or with `job.sleep` in `job.first`, and forget that entry with " +
        retryCommand(this.task, marked),
    );
  }

  /** `action` is what the handler is about to do. Only the entries before `beforeSeq` count. */
  divergence(action: string, countsWaits: boolean, beforeSeq?: number): Diverged | undefined {
    const skipped = this.#skipped(countsWaits, beforeSeq);
    if (!skipped) return undefined;

    return new Diverged(
      `the replay diverged: it would ${action} without asking for ${describe(skipped)}; roll the ` +
        "code back, guard the change with `job.patched`, or move whatever can differ between " +
        "attempts into a step. To go on with this code, forget that entry and what followed it: " +
        retryCommand(this.task, skipped.name),
    );
  }

  /** The divergence, if any, of a checked replay that can go no further or has thrown `error`. */
  verdict(next: string | undefined, error?: string): Diverged | undefined {
    const missing = this.#skipped(false) ?? this.#skipped(true);
    if (!missing) return undefined;

    const entry = `the ${isOwn(missing.entry) ? "recorded" : "tried"} "${missing.name}"`;
    if (next === undefined) {
      const cause = error === undefined ? "" : `, and throws ${error}`;
      return new Diverged(`it no longer asks for ${entry}${cause}`);
    }
    return new Diverged(
      `it would begin "${next}" in its past, before it asks for ${entry}; ` +
        "guard the change with `job.patched`",
    );
  }

  /** The note for `task why`, unless an earlier attempt has written one. */
  warning(divergence: Diverged): Addition | undefined {
    return this.#notes.has(DIVERGED) ? undefined : note(DIVERGED, divergence.message);
  }
}
