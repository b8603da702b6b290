/**
 * The `$events/K` notes, which describe the stored events from outside steps.
 *
 * K is the number of such events before the note's first. The value is
 * `{"version": V, "events": [[PLACE, HASH], ...]}`.
 */

import { createHash } from "node:crypto";

import type { JournalEntry } from "../records.js";
import { factsOf } from "../workflow/cause.js";
import { EVENTS } from "../workflow/notes.js";
import type { Emitted } from "./publisher.js";

// An event takes at most 30 bytes, so a note stays below the API's limit of 16 KiB.
const EVENTS_PER_NOTE = 500;

export interface NotedEvent {
  place: number;
  hash: string;
  version?: string;
}

export function hashOf({ json }: Emitted): string {
  return createHash("sha256").update(json).digest("hex").slice(0, 8);
}

/** The entries of a write that stores these events, after `storedBefore` others. */
export function encodeNotes(
  events: readonly Emitted[],
  storedBefore: number,
  version: string | undefined,
): Record<string, unknown>[] {
  const notes = [];
  for (let start = 0; start < events.length; start += EVENTS_PER_NOTE) {
    const part = events.slice(start, start + EVENTS_PER_NOTE);
    const value = { version, events: part.map((event) => [event.place, hashOf(event)]) };
    notes.push({ name: `${EVENTS}${storedBefore + start}`, value: { text: JSON.stringify(value) } });
  }
  return notes;
}

/** The noted events in order, unless the notes do not cover exactly the `stored` ones. */
export function notedEvents(
  entries: Iterable<JournalEntry>,
  stored: number,
): NotedEvent[] | undefined {
  const firstOf = ({ name }: JournalEntry) => Number(name.slice(EVENTS.length));
  const notes = [...entries].filter(({ name }) => name.startsWith(EVENTS));
  notes.sort((one, other) => firstOf(one) - firstOf(other));

  const noted: NotedEvent[] = [];
  for (const note of notes) {
    const facts = factsOf(note);
    if (firstOf(note) !== noted.length || !Array.isArray(facts.events)) return undefined;

    const version = typeof facts.version === "string" ? facts.version : undefined;
    for (const event of facts.events as unknown[]) {
      if (!Array.isArray(event)) return undefined;
      noted.push({ place: Number(event[0]), hash: String(event[1]), version });
    }
  }
  return noted.length === stored ? noted : undefined;
}
