// A worker with OpenTelemetry, whose handler returns its own span and those of its step.
import assert from "node:assert/strict";

import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { Client, Worker } from "quorate";

new NodeTracerProvider().register();
const client = new Client();

async function traced(job) {
  const span = trace.getActiveSpan();
  const { traceId, spanId } = span.spanContext();
  const tries = [];

  async function flaky() {
    await null;
    if (tries.push(trace.getActiveSpan()) === 1) throw new Error("down");
  }

  await job.step("flaky", flaky, { retries: 1, backoffMs: 1 });
  assert.ok(tries.every((it) => it.parentSpanId === spanId && it.ended));

  return {
    parent: `00-${traceId}-${span.parentSpanId}-01`,
    child: await client.submit("nobody"),
    tries: tries.map((it) => [it.name, it.status.message ?? null]),
  };
}

await new Worker().task("traced", traced).run();
