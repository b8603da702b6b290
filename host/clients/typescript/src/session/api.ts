/** The methods of a job for events and sessions. */

import type { SendOptions } from "../options.js";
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
 * A session's JSON values, as one turn sees them. Its changes commit with its result, so a turn that
 * fails changes only what it has saved. A step may read the state, but not change it.
 */
export interface SessionState {
  /** Returns a new copy of the value, converted by `schema`, or else `fallback`. */
  get<T = unknown>(key: string): Promise<T | undefined>;
  get<T>(key: string, fallback: T): Promise<T>;
  get<T, F = T>(key: string, fallback: F, options: { schema: Schema<T> }): Promise<T | F>;
  /** Returns the keys, sorted. */
  keys(): Promise<string[]>;
  /** Encodes the value at once, so later changes to the object are not stored. */
  set(key: string, value: unknown): void;
  delete(key: string): void;
}

/** The state as a worker passes it to a handler. */
export interface SavableState extends SessionState {
  /**
   * Commits the changes so far, so that they stay even if the turn fails or is stopped. Never throws
   * `CancelledError`, and may not be called in a step. Requires feature level 27.
   */
  save(): Promise<void>;
}
