/** Describes what a handler has thrown. */

import { PermanentError } from "../errors.js";
import { RetryLater } from "../job.js";
import { endsRun } from "../permanence.js";
import { clip, isError, REASON_BYTES_MAX, summaryOf } from "../summary.js";
import { StepFailedError } from "../workflow/api.js";
import { HandedOver } from "../workflow/deferrals.js";
import { isRecorded, isRetried } from "../workflow/failures.js";

const CAUSES_MAX = 3;
// In a bundle, this library's frames cannot be told from the handler's, so all are kept.
const LIBRARY = /^file:\/\/(.*\/)worker\/failure\.js$/.exec(import.meta.url)?.[1];

export interface Failure {
  /** The text that a call's caller gets. */
  summary: string;
  /** The text that a task keeps. It is usually `details`. */
  reason: string;
  /** `Type: message` on one line, the handler's stack frames from the innermost, and the causes. */
  details: string;
  retry: boolean;
  /** Whether the failure ends even a run that pauses on failure. */
  isFinal: boolean;
  later?: { delay_ms: number; reason: string };
}

export function failureOf(thrown: unknown): Failure {
  const summary = summaryOf(thrown);
  const failure: Failure = {
    summary,
    reason: summary,
    details: summary,
    retry: true,
    isFinal: false,
  };
  try {
    const isStep = thrown instanceof StepFailedError;
    const original = isStep ? thrown.cause : thrown;
    failure.retry = isRetried(thrown);
    failure.isFinal = endsRun(original);
    if (original instanceof RetryLater) {
      // To a node, a delay of 0 means that the worker could not start the job.
      const delay_ms = original instanceof HandedOver ? 0 : Math.max(original.delayMs, 1);
      failure.later = { delay_ms, reason: clip(original.reason, REASON_BYTES_MAX) };
    }

    failure.reason = failure.details = fit(
      isStep && isRecorded(thrown) ? withAdvice(summary, thrown.step) : summary,
      traceOf(thrown, CAUSES_MAX),
    );
    if (isDeliberate(thrown)) {
      // Programs parse this message, so it keeps its lines and gets nothing appended.
      failure.reason = failure.summary = clip(String(thrown), REASON_BYTES_MAX);
    }
  } catch {
    // Any access to a thrown value can throw, for example through a getter.
  }
  return failure;
}

function withAdvice(summary: string, step: string): string {
  const argument = /^[\w./-]+$/.test(step) ? step : JSON.stringify(step);
  return (
    `${clip(summary, REASON_BYTES_MAX / 4)} (the handler went on after this failure, so it is ` +
    "recorded and the step is not repeated; to run it again, use " +
    `\`quorate task retry ID --from ${argument}\`)`
  );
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
