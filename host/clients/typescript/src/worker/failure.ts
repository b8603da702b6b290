/** Describes what a handler has thrown. */

import type { Raised, RaisedKind } from "../core/messages.js";
import { PermanentError } from "../errors.js";
import { RetryLater } from "../job.js";
import { endsRun, originOf } from "../permanence.js";
import { clip, isError, REASON_BYTES_MAX, summaryOf } from "../summary.js";
import { CancelledError, StepFailedError } from "../workflow/api.js";
import { describeCause } from "../workflow/cause.js";

const CAUSES_MAX = 3;
// In a bundle, this library's frames cannot be told from the handler's, so all are kept.
const LIBRARY = /^file:\/\/(.*\/)worker\/failure\.js$/.exec(import.meta.url)?.[1];

/** `operation` is the step or the child whose own error this is. */
export function raisedByHandler(thrown: unknown, operation: number | undefined): Raised {
  const summary = summaryOf(thrown);
  try {
    if (thrown instanceof RetryLater) return deferralOf(thrown);

    let kind = kindOf(thrown instanceof StepFailedError ? thrown.cause : thrown);
    if (operation !== undefined) kind = { operation };
    else if (thrown instanceof CancelledError) kind = "cancelled";
    else if (originOf(thrown) === "input") kind = "bad_input";

    if (!isDeliberate(thrown)) return { kind, summary, message: detailsOf(thrown) };
    // Programs parse this message, so it keeps its lines and gets nothing appended.
    return { kind, summary: clip(String(thrown), REASON_BYTES_MAX), details: detailsOf(thrown) };
  } catch {
    // Any access to a thrown value can throw, for example through a getter.
    return { kind: "retryable", summary };
  }
}

/** `shown` is the value that was `thrown`, or a copy without its secrets. */
export function raisedByStep(shown: unknown, thrown: unknown): Raised {
  const texts = { summary: summaryOf(shown), message: detailsOf(shown), cause: describeCause(shown) };
  try {
    return thrown instanceof RetryLater ? deferralOf(thrown) : { kind: kindOf(thrown), ...texts };
  } catch {
    return { kind: "retryable", ...texts };
  }
}

/** `Type: message` on one line, the handler's stack frames from the innermost, and the causes. */
export function detailsOf(thrown: unknown): string {
  const summary = summaryOf(thrown);
  try {
    return fit(summary, traceOf(thrown, CAUSES_MAX));
  } catch {
    return summary;
  }
}

function kindOf(thrown: unknown): RaisedKind {
  if (!(thrown instanceof PermanentError)) return "retryable";
  return endsRun(thrown) ? "permanent" : "needs_repair";
}

function deferralOf({ delayMs, reason }: RetryLater): Raised {
  return { kind: { retry_later: delayMs }, summary: clip(reason, REASON_BYTES_MAX) };
}

/** Whether this is a `PermanentError` that the program has made, and not this library. */
function isDeliberate(thrown: unknown): boolean {
  if (!(thrown instanceof PermanentError)) return false;
  const innermost = /^ {4}at .*/m.exec(String(thrown.stack))?.[0];
  return !(LIBRARY && innermost?.includes(LIBRARY));
}

function traceOf(thrown: unknown, causes: number): string[] {
  if (!isError(thrown)) return [];
  const isHandlers = (line: string) =>
    /^ {4}at /.test(line) && !/[( ]node:/.test(line) && !(LIBRARY && line.includes(LIBRARY));
  const frames = String(thrown.stack).split("\n").filter(isHandlers);
  const cause: unknown = thrown instanceof AggregateError ? thrown.errors[0] : thrown.cause;
  if (cause === undefined || causes === 0) return frames;
  return [...frames, `Caused by ${summaryOf(cause, 512)}`, ...traceOf(cause, causes - 1)];
}

/** Drops the last lines that do not fit. A long summary leaves half of the space to the trace. */
function fit(summary: string, trace: string[]): string {
  const traceBytes = trace.reduce((sum, line) => sum + 1 + Buffer.byteLength(line), 0);
  let text = clip(summary, REASON_BYTES_MAX - Math.min(traceBytes, REASON_BYTES_MAX / 2));
  for (const line of trace) {
    const longer = `${text}\n${line}`;
    if (Buffer.byteLength(longer) > REASON_BYTES_MAX) break;
    text = longer;
  }
  return clip(text, REASON_BYTES_MAX);
}
