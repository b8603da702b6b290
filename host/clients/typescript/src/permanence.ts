/**
 * Tells this library's permanent errors from the application's.
 *
 * The application's end a run. The library's pause a workflow, because a deploy can repair their
 * cause. Both have the same class, so that a handler catches either.
 */

import { PermanentError } from "./errors.js";

/** `input` says that the task's input does not decode. */
export type Origin = "library" | "input";

const origins = new WeakMap<object, Origin>();

export function libraryError(message: string, options?: { cause: unknown }): PermanentError {
  return withOrigin("library", new PermanentError(message, options));
}

export function inputError(message: string): PermanentError {
  return withOrigin("input", new PermanentError(message));
}

export function withOrigin<T extends object>(origin: Origin, error: T): T {
  origins.set(error, origin);
  return error;
}

/** Makes one of the library's errors end the run, as the application's do. */
export function makeFinal(error: object): void {
  origins.delete(error);
}

/** Whether this error ends even a run that pauses on failure. */
export function endsRun(thrown: unknown): boolean {
  return thrown instanceof PermanentError && !origins.has(thrown);
}

/** Returns `undefined` for an error that is final, and for any other value. */
export function originOf(thrown: unknown): Origin | undefined {
  return origins.get(thrown as object);
}
