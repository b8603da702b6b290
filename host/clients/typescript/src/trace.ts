/** W3C trace context. Uses OpenTelemetry if the application has installed it. */

import { createRequire } from "node:module";

import type * as OpenTelemetry from "@opentelemetry/api";

import { sharedContext } from "./async-context.js";
import type { Job } from "./job.js";
import { describe } from "./problems.js";

const storage = sharedContext<string | undefined>("traceparent");
const otel = load();

function load(): typeof OpenTelemetry | undefined {
  try {
    return createRequire(import.meta.url)("@opentelemetry/api") as typeof OpenTelemetry;
  } catch {
    return undefined;
  }
}

/** The `traceparent` header for a request that is sent now. */
export function currentTraceparent(): string | undefined {
  const span = otel?.trace.getSpanContext(otel.context.active());
  if (!span || !otel?.isSpanContextValid(span)) return storage.getStore();
  return `00-${span.traceId}-${span.spanId}-0${span.traceFlags & 1}`;
}

/**
 * The trace id, if any, of a request that is sent now as part of a batch. Returns `undefined` if the
 * request needs its own `traceparent` header, because only a header can name a recorded parent span.
 */
export function traceInBatch(): { trace?: string } | undefined {
  const header = currentTraceparent();
  if (!header) return {};
  const [, trace, span = "", flags] = /^00-([\da-f]{32})-([\da-f]{16})-(0[0-3])$/.exec(header) ?? [];
  if (!trace || /^0*$/.test(trace) || /^0*$/.test(span)) return undefined;
  const hasRecordedParent = Number(flags) & 1 && !trace.startsWith(span);
  return hasRecordedParent ? undefined : { trace };
}

/** Makes the requests of `body` part of a trace, unless an OpenTelemetry span is active. */
export function withTraceparent<T>(traceparent: string | undefined, body: () => T): T {
  return storage.run(traceparent, body);
}

/** Ends the span of a handler or a step, with the error that has ended it. */
export type EndSpan = (failure?: { error: unknown }) => void;

/** Runs `start` in the job's trace. It gets a function to call at the end, if there is a span. */
export function inHandlerSpan(job: Job, start: (endSpan?: EndSpan) => void): void {
  const { capability: name, traceparent, token } = job;
  if (!otel) return withTraceparent(traceparent, start);

  const [, traceId = "", spanId = "", flags = ""] = traceparent?.split("-") ?? [];
  const remote = { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true };
  const parent = otel.trace.setSpanContext(otel.ROOT_CONTEXT, remote);
  const options = { kind: token === undefined ? otel.SpanKind.SERVER : otel.SpanKind.CONSUMER };

  otel.trace.getTracer("quorate").startActiveSpan(name, options, parent, (span) => {
    withTraceparent(traceparent, () => start(ending(otel, span)));
  });
}

/** Runs one try of a step. It has a span if the application records the span around it. */
export function inStepSpan<T>(name: string, start: (endSpan?: EndSpan) => T): T {
  if (!otel?.trace.getActiveSpan()?.isRecording()) return start();

  const tracer = otel.trace.getTracer("quorate");
  const options = { attributes: { "quorate.step": name } };
  return tracer.startActiveSpan(`step ${name}`, options, (span) => start(ending(otel, span)));
}

function ending(api: typeof OpenTelemetry, span: OpenTelemetry.Span): EndSpan {
  return (failure) => {
    const code = api.SpanStatusCode.ERROR;
    if (failure) span.setStatus({ code, message: describe(failure.error) });
    span.end();
  };
}
