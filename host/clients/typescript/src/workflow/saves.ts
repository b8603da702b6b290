/** Writes the saves of a turn's state to its journal, except those that a replay has passed. */

import type { Emitter } from "../events/emitter.js";
import { sizeOf } from "../events/publisher.js";
import { libraryError } from "../permanence.js";
import type { Changes } from "../session/saved.js";
import type { TurnState } from "../session/state.js";
import type { Addition, Journal } from "./journal.js";
import { SAVE } from "./notes.js";

/** A save's place in the order of delivery, and its number among the saves there. */
type Rank = readonly [place: number, number: number];

export class Saves {
  #latest: Rank = [0, 0];
  // The latest save of earlier attempts.
  #marker?: Rank;
  // The changes of the saves that were skipped or refused, which the next write carries.
  readonly #unwritten: Changes = new Map();
  #queue: Promise<unknown> = Promise.resolve();

  constructor(
    private readonly journal: Journal,
    private readonly emitter: Emitter,
    private readonly needsJournal: boolean,
  ) {}

  /** Resolves once every save so far has been written, or has failed. */
  get ended(): Promise<unknown> {
    return this.#queue;
  }

  /** Saves the changes that the turn has made until now. */
  save(state: TurnState, place: number): Promise<void> {
    const rank: Rank = [place, this.#latest[0] === place ? this.#latest[1] + 1 : 1];
    const changes = state.takeUnsaved();
    this.#latest = rank;

    const saved = this.#queue.then(() => this.#write(state, rank, changes));
    this.#queue = saved.catch(() => undefined);
    return saved;
  }

  async #write(state: TurnState, rank: Rank, changes: Changes): Promise<void> {
    for (const [key, change] of changes) this.#unwritten.set(key, change);

    if (this.needsJournal) await this.journal.load();
    this.#marker ??= highestRank(this.journal.entries.keys());
    if (compare(rank, this.#marker) < 0) return;

    await this.emitter.numbered();
    const eventBytes = sizeOf(this.emitter.outside());
    const all = await state.withCompanions(this.#unwritten);
    const { sent, extension } = state.saved.begin(all);
    const fields = { ...(await state.encode(sent, eventBytes, true)), extends: extension };
    const save: Addition = { name: SAVE + rank.join("/"), kind: "step", fields };
    await this.journal.record(save);

    const cause = save.refusal;
    if (cause) throw libraryError(`cannot save the state: ${cause.message}`, { cause });
    state.saved.onSaved(save.name, all);
    this.#unwritten.clear();
  }
}

function compare(one: Rank, other: Rank): number {
  return one[0] - other[0] || one[1] - other[1];
}

/** A cached journal still has the markers that later saves have replaced. */
function highestRank(names: Iterable<string>): Rank {
  let highest: Rank = [0, 0];
  for (const name of names) {
    if (!name.startsWith(SAVE)) continue;
    const [place = 0, number = 0] = name.slice(SAVE.length).split("/").map(Number);
    if (compare([place, number], highest) > 0) highest = [place, number];
  }
  return highest;
}
