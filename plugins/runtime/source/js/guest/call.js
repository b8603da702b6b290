// Answers one call. The parts of a streamed reply go to the node as the handler yields them.

import { ofUnrecordedCall } from "../library/trace.ts";
import { checkSize } from "../library/values.ts";
import { failureOf } from "../library/worker/failure.ts";
import { Output, REPLY_BYTES_MAX } from "../library/worker/output.ts";
import { watchNotices } from "./notices.js";
import { ask } from "./sandbox.js";

function toStored({ tag, val }) {
  return tag === "inline" ? { base64: Buffer.from(val).toString("base64") } : { blob: val[0], size: Number(val[1]) };
}

function toFault(link, id, thrown) {
  const { later, retry, summary, details } = failureOf(thrown);
  if (later) return { tag: "unavailable", val: BigInt(Math.ceil(later.delay_ms)) };

  link.warn(`job ${id} failed: ${details}`);
  return { tag: retry ? "internal" : "invalid", val: summary };
}

/** Returns the reply, or its last part. Throws a fault. */
export async function answerCall({ link, handlers }, work) {
  const { id, attempt, capability, trace } = work;
  // The interface has no field for a broadcast's swarm.
  const [contentType, swarm] = work.contentType.split("; quorate-swarm=");
  const call = { capabilities: capability ? [capability] : [], input: toStored(work.input), content_type: contentType, trace };

  const job = new AbortController();
  const stopWatching = watchNotices((notice) => {
    if (notice === "cancel") job.abort(new Error("the caller no longer waits"));
  });

  let sending;
  let sentBytes = 0;
  const output = new Output("call", (offset, chunk) => {
    sending = ask("POST", "output", chunk).text.then(() => (sentBytes = offset + chunk.length));
    return sending;
  });
  // A chunk has no offset here, so the reply must neither overtake nor repeat the one in flight.
  const untilSent = () => sending?.catch(() => undefined);

  try {
    const facts = { id, attempt, swarm, traceparent: ofUnrecordedCall(trace), signal: job.signal, labels: {} };
    const { offset, data } = await handlers.run(call, facts, output).finally(untilSent);

    const rest = data.subarray(sentBytes - offset);
    checkSize(rest.length, REPLY_BYTES_MAX);
    return rest;
  } catch (thrown) {
    if (job.signal.aborted) return undefined;
    throw toFault(link, id, thrown);
  } finally {
    stopWatching();
  }
}
