/** Turns the API's problem documents into errors. */

import {
  ConflictError,
  NotFoundError,
  QuorateError,
  TimedOutError,
  UnavailableError,
} from "./errors.js";

interface Problem {
  type: string;
  status: number;
  detail: string;
  next?: string;
  trace?: string;
  retry_after_ms?: number;
}

const CLASSES: Record<string, typeof QuorateError> = {
  "not-found": NotFoundError,
  conflict: ConflictError,
  unavailable: UnavailableError,
  timeout: TimedOutError,
};

export function fromProblem(status: number, text: string): QuorateError {
  try {
    const problem = JSON.parse(text) as Problem;
    const kind = problem.type.slice(problem.type.lastIndexOf(":") + 1);
    const message = [problem.detail, problem.next].filter(Boolean).join("; ");
    const error = new (CLASSES[kind] ?? QuorateError)(message, kind, problem.status, problem.trace);
    error.retryAfterMs = problem.retry_after_ms ?? 0;
    return error;
  } catch {
    // For example, a proxy's error page.
    const kind = [502, 503, 504].includes(status) ? "unavailable" : "unexpected";
    const message = `HTTP ${status}: ${text.slice(0, 200)}`;
    return new (CLASSES[kind] ?? QuorateError)(message, kind, status);
  }
}

export function isTransient(error: unknown): error is QuorateError {
  return error instanceof QuorateError && error.transient;
}

/** Whether the error says that a lease or a registration has ended. */
export function hasEnded(error: unknown): error is QuorateError {
  return error instanceof NotFoundError || error instanceof ConflictError;
}

/** Describes any thrown value, including one that `String` rejects. */
export function describe(error: unknown): string {
  try {
    return String(error);
  } catch {
    return Object.prototype.toString.call(error);
  }
}
