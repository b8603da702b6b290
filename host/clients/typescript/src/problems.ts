/** Turns the API's problem documents, and the answers of anything else, into errors. */

import {
  ConflictError,
  NotFoundError,
  QuorateError,
  TimedOutError,
  UnavailableError,
} from "./errors.js";
import { hasShape } from "./shape.js";

export interface Problem {
  type: string;
  code?: string;
  status: number;
  detail?: string;
  next?: string;
  trace?: string;
  retry_after_ms?: number;
}

const TYPE_PREFIX = "urn:quorate:problem:";

const CLASSES = new Map<string, typeof QuorateError>([
  ["not-found", NotFoundError],
  ["conflict", ConflictError],
  ["unavailable", UnavailableError],
  ["timeout", TimedOutError],
]);

const problems = new WeakMap<QuorateError, Problem>();

/** The node's problem document, if the error was made of one. */
export function problemOf(error: QuorateError): Problem | undefined {
  return problems.get(error);
}

export function classOf(kind: string): typeof QuorateError {
  return CLASSES.get(kind) ?? QuorateError;
}

export function fromProblem(problem: Problem): QuorateError {
  const kind = problem.type.slice(TYPE_PREFIX.length);
  // The detail of a full table ends with its advice.
  const advice = problem.detail?.endsWith(`; ${problem.next ?? ""}`) ? undefined : problem.next;
  const message = [problem.detail, advice].filter(Boolean).join("; ");

  const Class = classOf(kind);
  const error = new Class(message, kind, problem.status, problem.trace);
  error.retryAfterMs = Number(problem.retry_after_ms) || 0;
  if (typeof problem.code === "string") error.code = problem.code;
  problems.set(error, problem);
  return error;
}

/** The error for an answer that is not a success. Only a node's own rejection can be final. */
export function fromAnswer(status: number, text: string): QuorateError {
  try {
    const problem = JSON.parse(text) as Problem;
    const isProblem = hasShape(problem, { type: "string", status: "number" });
    if (isProblem && problem.type.startsWith(TYPE_PREFIX)) return fromProblem(problem);
  } catch {
    // For example, a proxy's error page.
  }
  return foreignAnswer(status, text);
}

/** The error for an answer that no node gives. Another attempt may get past its sender. */
export function foreignAnswer(status: number, text: string): QuorateError {
  const start = text.slice(0, 200).replace(/\s+/g, " ").trim() || "(no body)";
  const advice =
    status === 413
      ? "a proxy limits the size of requests, so raise its limit (client_max_body_size in nginx)"
      : "this is not a node's answer, so check the URL and any proxy";
  return new UnavailableError(`HTTP ${status}: ${start}; ${advice}`, "unavailable", status);
}

export function isTransient(error: unknown): error is QuorateError {
  return error instanceof QuorateError && error.transient;
}

export function hasKind(error: unknown, kind: string): error is QuorateError {
  return error instanceof QuorateError && error.kind === kind;
}

/** Whether the error says that a lease or a registration has ended. */
export function hasEnded(error: unknown): error is QuorateError {
  return error instanceof NotFoundError || error instanceof ConflictError;
}

/** Turns a `NotFoundError` into `undefined`. */
export function unlessMissing(error: unknown): undefined {
  if (error instanceof NotFoundError) return undefined;
  throw error;
}

/** Describes any thrown value, including one that `String` rejects. */
export function describe(error: unknown): string {
  try {
    return String(error);
  } catch {
    return `an unprintable ${typeof error}`;
  }
}

/** Whether a node has answered that it cannot reach the servers that a request needs. */
export function isOutage(error: unknown): error is QuorateError {
  return error instanceof QuorateError && (error.status === 503 || error.status === 504);
}

/** Gives each caller of a shared request an error of its own. */
export function copyOf(error: QuorateError): QuorateError {
  const Class = error.constructor as typeof QuorateError;
  const copy = new Class(error.message, error.kind, error.status, error.trace);
  copy.code = error.code;
  if (error.awaitsCredentials) copy.awaitsCredentials = true;
  return copy;
}
