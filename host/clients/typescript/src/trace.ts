/** W3C trace context. Uses OpenTelemetry if the application has installed it. */

import { createHash } from "node:crypto";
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

/** The context of an attempt's span, whose id the node derives in the same way. */
export function ofTask(trace: string, task: string, token: number): string | undefined {
  const span = createHash("sha256").update(`${task}/${token}`).digest("hex").slice(0, 16);
  return /^0*$/.test(trace) ? undefined : `00-${trace}-${span}-01`;
}

/** Keeps the trace id. Nodes read a parent id that repeats its start as "no parent". */
export function ofUnrecordedCall(trace: string): string | undefined {
  return /^0*$/.test(trace) ? undefined : `00-${trace}-${trace.slice(0, 16)}-00`;
}

export function inHandlerSpan(job: Job, body: () => unknown): unknown {
  const { capability: name, traceparent, token } = job;
  if (!otel) return withTraceparent(traceparent, body);
  const [, traceId = "", spanId = "", flags = ""] = traceparent?.split("-") ?? [];
  const remote = { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true };
  const parent = otel.trace.setSpanContext(otel.ROOT_CONTEXT, remote);
  const options = { kind: token === undefined ? otel.SpanKind.SERVER : otel.SpanKind.CONSUMER };
  return otel.trace.getTracer("quorate").startActiveSpan(name, options, parent, async (span) => {
    try {
      return await withTraceparent(traceparent, body);
    } catch (error) {
      span.setStatus({ code: otel.SpanStatusCode.ERROR, message: describe(error) });
      throw error;
    } finally {
      span.end();
    }
  });
}
