/** Compares the events of a checked replay from outside steps with those that the run has stored. */

import type { JournalEntry } from "../records.js";
import type { RunSummary } from "../values.js";
import { type NotedEvent, notedEvents } from "./notes.js";

/** `places` has the place of each event of the replay. Returns the problem, if there is one. */
export function compareEvents(
  places: readonly number[],
  entries: readonly JournalEntry[],
  { stored_outside_steps: stored, version }: RunSummary,
): string | undefined {
  if (stored === undefined) return undefined;

  const noted = notedEvents(entries, stored);
  if (noted?.length) return compareByPlace(places, noted, entries, version);
  return places.length === stored ? undefined : describe(places.length, stored, "");
}

function compareByPlace(
  places: readonly number[],
  noted: readonly NotedEvent[],
  entries: readonly JournalEntry[],
  latestVersion: string | undefined,
): string | undefined {
  const emitted = countsOf(places);
  const stored = countsOf(noted.map(({ place }) => place));
  const ofLatest = noted.filter(({ version }) => version === latestVersion);
  const latestPlaces = new Set(ofLatest.map(({ place }) => place));

  // The latest version may already have stopped emitting what an earlier one has stored.
  const compared = new Set(latestPlaces);
  for (const [place, count] of emitted) {
    if (count > (stored.get(place) ?? 0)) compared.add(place);
  }

  for (const place of [...compared].sort((one, other) => one - other)) {
    const emittedHere = emitted.get(place) ?? 0;
    const storedHere = stored.get(place) ?? 0;
    if (emittedHere === storedHere) continue;
    return describe(emittedHere, storedHere, whereIs(place, entries));
  }
  return undefined;
}

function countsOf(places: readonly number[]): Map<number, number> {
  const counts = new Map<number, number>();
  for (const place of places) counts.set(place, (counts.get(place) ?? 0) + 1);
  return counts;
}

function whereIs(place: number, entries: readonly JournalEntry[]): string {
  if (place === 0) return " at its start";
  const entry = entries.find(({ seq }) => seq === place);
  return entry ? ` after "${entry.name}"` : ` after the journal's position ${place}`;
}

function describe(emitted: number, stored: number, where: string): string {
  const events = emitted === 1 ? "1 event" : `${emitted} events`;
  return (
    `it emits ${events} outside steps${where}, but the run has stored ${stored}; ` +
    "guard the change with `job.patched`"
  );
}
