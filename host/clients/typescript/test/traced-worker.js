// A worker with OpenTelemetry, whose handler returns its own span.
import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { Client, Worker } from "quorate";

new NodeTracerProvider().register();
const client = new Client();

async function traced() {
  const span = trace.getActiveSpan();
  const parent = `00-${span.spanContext().traceId}-${span.parentSpanId}-01`;
  return { parent, child: await client.submit("nobody") };
}

await new Worker().task("traced", traced).run();
