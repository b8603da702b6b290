/** The methods of a job for events and sessions. */

import type { LastOptions, SendOptions } from "../options.js";
import type { Schema } from "../schema.js";
import type { TaskJob } from "../workflow/api.js";

/** A job as a worker passes it to a handler. In a call, `emit` and `send` throw. */
export interface EmittingJob extends TaskJob {
  /** The session's name, if the task is a turn. */
  readonly session?: string;
  /**
   * Sends a JSON value of up to 64 KiB to the readers of the task's events, without waiting. The
   * events of a step that fails are dropped, and a replay emits nothing twice.
   */
  emit(value: unknown): void;
  /**
   * Sends a message to a session exactly once, and does not wait for its turn. `name` is unique in
   * the task, like that of a step.
   */
  send(
    name: string,
    capability: string,
    session: string,
    message?: unknown,
    options?: SendOptions,
  ): Promise<void>;
}

/** A turn of a session. */
export interface SessionJob extends EmittingJob {
  readonly session: string;
  readonly state: SavableState;
}

/**
 * A session's values, as one turn sees them. Its changes commit with its result, so a turn that
 * fails changes only what it has saved. A step may read the state, but not change it.
 */
export interface SessionState {
  /** Returns an equal copy of the value, converted by `schema`, or else `fallback`. */
  get<T = unknown>(key: string): Promise<T | undefined>;
  get<T>(key: string, fallback: T): Promise<T>;
  get<T, F = T>(key: string, fallback: F, options: { schema: Schema<T> }): Promise<T | F>;
  /** Returns the keys, sorted. */
  keys(): Promise<string[]>;
  /** Copies the value at once. It may be whatever a step can return, except `undefined`. */
  set(key: string, value: unknown): void;
  delete(key: string): void;
}

/** The forms of `get` for the end of a list. A `schema` gets the array of those items. */
interface GetLast {
  <T, F = T>(key: string, fallback: F, options: LastOptions & { schema: Schema<T> }): Promise<T | F>;
  <T = unknown[]>(key: string, fallback: undefined, options: LastOptions): Promise<T | undefined>;
  <T>(key: string, fallback: T, options: LastOptions): Promise<T>;
}

/** The state as a worker passes it to a handler. */
export interface SavableState extends SessionState {
  /** With `last`, returns at most that many items from the end of a list, and fetches only those. */
  get: SessionState["get"] & GetLast;
  /**
   * Adds an item to a list, and writes only that item. A key without a value becomes a list, and any
   * other value fails the turn. Like `set`, it encodes the item at once, and may not be called in a
   * step.
   */
  append(key: string, item: unknown): void;
  /** @internal Appends an item in place of the one that this turn has appended last. */
  replaceLast(key: string, item: unknown): void;
  /**
   * Commits the changes so far, so that they stay even if the turn fails or is stopped. Never throws
   * `CancelledError`, and may not be called in a step.
   */
  save(): Promise<void>;
}
