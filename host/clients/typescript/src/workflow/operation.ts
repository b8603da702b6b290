/** What a handler has asked for, and the branches that wait for it. */

import type { StepEvents } from "../events/emitter.js";
import type { Holder } from "../held.js";
import { makeFinal } from "../permanence.js";
import type { EntryKind, JournalEntry } from "../records.js";
import type { Schema } from "../schema.js";
import { hasText } from "../values.js";
import { ChildFailedError, StepFailedError } from "./api.js";
import { factsOf, restoreCause } from "./cause.js";
import type { Addition } from "./journal.js";
import type { OutcomePromise } from "./outcome-promise.js";

/**
 * The place of an outcome in the order of delivery. An entry has `[seq, 0, 0]`. A step's failure is
 * recorded late, so it has the `seq` that preceded it, 1, and a number that breaks ties.
 */
export type Position = readonly [number, number, number];
/** The position of an outcome that depends on no entry. */
export const AT_ONCE: Position = [0, 0, 0];

/** The failures of steps that the journal has, so that every further attempt would get them. */
export const recordedFailures = new WeakSet<Error>();

export function compare(one: Position, other: Position): number {
  return one[0] - other[0] || one[1] - other[1] || one[2] - other[2];
}

/**
 * - `new`: the journal lacks the entry, and nothing has been done about that.
 * - `backing-off`: a step waits for the timer of its next try.
 * - `pending`: only a change of the journal can settle it.
 */
export type State = "new" | "running" | "backing-off" | "pending" | "settled";

export interface StepPlan {
  body: (...signal: AbortSignal[]) => unknown;
  /** Runs `action` as part of a try, in the asynchronous context of the call of `step`. */
  inTry: (events: StepEvents, action: () => unknown) => unknown;
  /** The handler's locks, which gain any that the step returns without releasing. */
  handler: Holder;
  isInterruptible: boolean;
  retries: number;
  backoffMs: number;
  timeoutMs?: number;
  schema?: Schema;
}

export class Operation {
  state: State = "new";
  /** Whether any branch has got its outcome. */
  wasDelivered = false;
  readonly waits = new Set<Wait>();
  /** The promises of the waits that have included it, until one of them is awaited. */
  readonly promises: OutcomePromise<unknown>[] = [];
  /** Whether a branch was still waiting for this step when the handler returned. */
  isLeftBehind = false;
  /** The note that something outside the journal began it, which is written with its entry. */
  mark?: Addition;
  /** For a sleep or a timeout, the latest time at which it is due, by `performance.now`. */
  due?: number;
  /** A step's failed tries, in all attempts, and the note that its next try waits for. */
  tries = 0;
  backoff?: string;
  /** The failed tries in this attempt. */
  failedTries = 0;
  /** Whether this or an earlier attempt may have called the step's function. */
  mayHaveRun = false;

  position = AT_ONCE;
  entry?: JournalEntry;
  error?: Error;
  isFailureDelivered = false;
  isPatched?: boolean;
  /** Records the failure, if the handler goes on after it. */
  failure?: Addition;

  /** A step has a `plan`, and a child, a send or a wait has an `addition`. */
  constructor(
    readonly name: string,
    readonly kind: EntryKind | "patch",
    readonly addition?: Addition,
    readonly plan?: StepPlan,
  ) {}

  /** Whether this is a child or a send, which begin even if no branch waits for them. */
  get startsTask(): boolean {
    return this.kind === "child" || this.addition?.isSend === true;
  }

  get isWanted(): boolean {
    return this.startsTask || this.waits.size > 0 || this.isLeftBehind;
  }

  /** Whether the handler has ever awaited it, alone or among others. */
  get isAwaited(): boolean {
    return this.promises.some(({ isObserved }) => isObserved);
  }

  /** Whether this is a step, child, send or wait, which the handler adds to the journal. */
  get isWork(): boolean {
    return this.kind !== "patch" && this.kind !== "dependency";
  }

  /** A step's failure counts as 0, because it has no `seq` yet when the handler first gets it. */
  get place(): number {
    return this.kind === "step" && this.error ? 0 : this.position[0];
  }

  startTimer(ms: number | undefined): void {
    this.due = ms === undefined ? undefined : performance.now() + ms;
  }

  /** Takes the outcome of a settled entry. */
  take(entry: JournalEntry): void {
    const { name, seq, error, task = "" } = entry;
    this.entry = entry;
    this.position = [seq, 0, 0];
    if (error === undefined) return;

    if (this.kind === "step") {
      const facts = factsOf(entry);
      const cause = restoreCause(facts);
      if (typeof facts.after === "number") this.position = [facts.after, 1, seq];
      this.error = new StepFailedError(name, error, cause === undefined ? undefined : { cause });
      recordedFailures.add(this.error);
    } else {
      this.error = new ChildFailedError(name, task, error);
      // The cluster says so if the child has ended with its application's own `PermanentError`.
      if (hasText(entry.value, "permanent")) makeFinal(this.error);
      this.failure = { name, kind: "handled" };
    }
  }
}

/** One branch's wait for all of its operations, or for the first of them. */
export interface Wait {
  operations: readonly Operation[];
  readonly needsAll: boolean;
  /** Whether the branch gets the other values beside a failure. */
  readonly takesFailures: boolean;
  /** Whether the library itself waits, for what a handler that has returned has not awaited. */
  readonly isAfterReturn?: boolean;
  readonly pending: Set<Operation>;
  readonly promise: OutcomePromise<unknown>;
  /** The operations whose outcomes the branch gets, once the wait is met, and their values. */
  met?: readonly Operation[];
  values?: Uint8Array[];
  /** The error for this wait, if a stored journal has the interruption of its branch alone. */
  interruption?: Error;
  /** Begins a wait that was set aside again, for the same promise. */
  repeat(): void;
  resolve(): void;
  reject(error: unknown): void;
  /** Called instead of these two if the attempt ends first. Releases the branch's locks. */
  release(): void;
}
