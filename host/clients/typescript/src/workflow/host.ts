/**
 * Everything that the replay engine needs from its surroundings.
 *
 * The engine is this folder, the emitter of events and a turn's state. It does no I/O of its own, so
 * that it can also run in a sandbox. A worker's implementation is `worker/http-host.ts`.
 */

import type { JournalEntry } from "../records.js";
import type { Stored } from "../values.js";
import type { FailureMode } from "./failure-mode.js";

/**
 * The engine's requests to the cluster. Bodies and responses have the fields of the HTTP API.
 *
 * A request that fails throws a `QuorateError` with the API's problem kind, and the engine decides
 * whether to repeat it. An ended lease is a `ConflictError` or a `NotFoundError`.
 */
export interface Host {
  /** Reads a page of the entries that changed after the `seq` `after`. Does not check the lease. */
  readJournal(lease: HeldLease, after: number, signal: AbortSignal): Promise<JournalPage>;
  /** Commits a write. Throws the kind `busy` or `full` if the cluster has no space. */
  writeJournal(lease: HeldLease, write: JournalWrite, signal: AbortSignal): Promise<Written>;
  /** Reads the committed state of the turn's session. */
  readState(lease: HeldLease, query: StateQuery, signal: AbortSignal): Promise<Map<string, Stored>>;
  /** Shows events to readers before a write stores them. An empty batch only gets the response. */
  publishEvents(lease: HeldLease, batch: EventBatch, signal: AbortSignal): Promise<Published>;
  /** Returns the form in which a write carries a value, which is a blob if the value is large. */
  storeValue(data: Uint8Array, options: StoreOptions): Promise<Stored>;
  /** Throws `BlobUnavailable` during an outage of the servers that have the blob. */
  loadValue(stored: Stored): Promise<Uint8Array>;
  /** Throws if the lease has ended. */
  checkLease(lease: HeldLease, signal: AbortSignal): Promise<void>;
  /** Calls `onCancelling` while the task is being cancelled, until the result is called. */
  watchForCancel(lease: HeldLease, onCancelling: () => void): () => void;
}

/** The attempt that the engine runs. */
export interface HeldLease {
  task: string;
  token: number;
  attempt: number;
  trace: string;
  /** Cancels the job, because the lease has ended. */
  lose(reason: unknown): void;
  /** Sends the pending progress and output, which readers see during a suspension. */
  flush?(): Promise<unknown>;
  /** Whether another worker should run the next step. Returns `undefined` before a drain. */
  handsOver?(longestStepMs: number): Promise<boolean> | undefined;
  turn?: Turn;
  /** The whole journal, if it came with the lease. */
  journal?: readonly JournalEntry[];
  /** Whether this worker has started the same attempt before. */
  isRepeat?: boolean;
  runTimeoutMs?: number;
  isStrict?: boolean;
  stepRetries?: number;
  failureMode: FailureMode;
  /** Gets what each failed try of a step has thrown. */
  onStepFailed?(step: string, thrown: unknown): void;
  /** Whether a step's function can block everything that would note that it is running. */
  notesFirstStep?: boolean;
  version?: string;
  /** Whether the attempt ends where it would write or wait. */
  isCheck?: boolean;
  /** Gets the place of each event that such an attempt emits. */
  onCheckedEvent?(place: number): void;
}

export interface Turn {
  capability: string;
  session: string;
  /** The whole state, if the lease came with it. */
  state?: Record<string, Stored>;
}

/** Selects all values, one `key`, or the `last` items of that key's list. */
export interface StateQuery {
  key?: string;
  last?: number;
}

/** A turn's changes, as a save or a completion carries them. */
export interface StateWrite {
  /** `null` deletes its key. */
  state: Record<string, Stored | null>;
  /** For each list, a JSON array of the items that the turn has added to it. */
  append: Record<string, Stored>;
}

export interface JournalPage {
  entries: JournalEntry[];
  more: boolean;
}

export interface JournalWrite {
  /** The highest `seq` that the writer knows. The response has the changes after it. */
  after: number;
  entries: object[];
  /** The children whose failures the handler has dealt with. */
  handled?: string[];
  events?: object[];
  suspend?: Suspension;
}

/** Ends the lease until `need` of the entries `on` have settled. */
export interface Suspension {
  on: string[];
  need: number;
}

export interface Written extends JournalPage {
  suspended: boolean;
}

export interface EventBatch {
  events?: object[];
  drops?: Drop[];
}

/** Withdraws the events in these inclusive ranges of `seq`. */
export interface Drop {
  seq: number;
  ranges: [number, number][];
}

export interface Published {
  /** The first `seq` that readers lack. */
  next: number;
  stored_outside_steps: number;
}

export interface StoreOptions {
  /** Makes a blob of a value of any size. */
  asBlob?: boolean;
  /** Throws the kind `busy` without waiting for space. */
  throwsBusy?: boolean;
}

/** The changes that commit with a result. */
export interface Effects extends Partial<StateWrite> {
  events?: object[];
}
