// Work that arrives on an open response. The conformance suite has the cases with a real node.
import assert from "node:assert/strict";

import { gate, range, scenario, until } from "./support.js";

const NODE_HEADERS = { "quorate-trace": "0" };

const call = (id) => ({ id, input: { text: id }, deadline_ms: 120_000, reply: true, trace: "0" });
const work = (lists) =>
  `event: work\ndata: ${JSON.stringify({ leases: [], calls: [], cancelled: [], ...lists })}\n\n`;

/** Runs a worker whose polls the test answers. `beforeReceipt` can hold a reply's response. */
async function pushingTo({ proxy, serve }, handler, beforeReceipt = () => undefined) {
  const polls = [];
  const replies = [];
  const { url } = await proxy(async ({ url, headers }, response, body) => {
    if (url.endsWith("/exchange")) {
      response.writeHead(200, { ...NODE_HEADERS, "content-type": "text/event-stream" });
      return polls.push({ ...JSON.parse(body), pushMs: headers["quorate-push-ms"], response });
    }
    if (!url.endsWith("/reply")) return false;

    replies.push(url);
    await beforeReceipt();
    return response.writeHead(204, NODE_HEADERS).end();
  });
  const { stop } = serve({ handler }, { url, concurrency: 4 });
  return { polls, replies, stop, poll: (n) => until(() => polls[n]) };
}

scenario("one response carries many calls, and cancels none that has replied", async (context) => {
  const signals = [];
  const receipts = gate();
  const handler = (job) => signals.push(job.signal);
  const { polls, replies, poll, stop } = await pushingTo(context, handler, () => receipts.opened);

  const { response } = await poll(0);
  for (const n of range(10)) {
    response.write(work({ calls: [call(`c${n}`)], cancelled: [`c${n - 1}`] }));
    await until(() => replies.includes(`/v1/calls/c${n}/reply`));
  }
  assert.equal(polls.length, 1);
  assert.ok(signals.every(({ aborted }) => !aborted));
  receipts.open();
  await stop();
});

scenario("a broken response is followed by a poll that lists its work", async (context) => {
  const { poll, stop } = await pushingTo(context, () => gate().opened);
  const endings = ["", "event: problem\ndata: {}\n\n", "event: work\ndata: {\n\n"];
  for (const [n, ending] of endings.entries()) {
    (await poll(n)).response.end(work({ calls: [call(`c${n}`)] }) + ending);
    assert.equal((await poll(n + 1)).running.length, n + 1);
  }
  await stop();
});

scenario("a worker polls after a response that arrived in one piece", async (context) => {
  const { poll, stop } = await pushingTo(context, () => "");
  const { response, pushMs } = await poll(0);
  response.end(`${work({ calls: [call("c")] })}event: end\ndata: {"open_ms": 5000}\n\n`);
  assert.deepEqual([pushMs, (await poll(1)).pushMs], ["100", undefined]);
  await stop();
});
