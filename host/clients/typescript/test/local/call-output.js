// The streamed replies of concurrent calls share requests.
import assert from "node:assert/strict";
import { test } from "node:test";

import { internal } from "./internals.js";
import { buffered, gate, range, refuse, scenario } from "./support.js";

const { Output } = await internal("worker/output.js");

const CALLS = 8;

/** Streams a line in each call and round, until a batch has had several. Checks every reply. */
async function streamUntilBatched({ client, serve, proxy }, intercept) {
  let hasBatched = false;
  const { url } = await proxy((request, response, body) => {
    if (request.url !== "/v1/tasks:report") return false;
    hasBatched ||= JSON.parse(body).reports.filter(({ call, reply }) => call && reply).length > 1;
    return intercept(request, response, body);
  });

  const rounds = [gate()];
  async function* count(job) {
    for (let round = 0; ; round++) {
      yield `${job.text}/${round}\n`;
      if (await rounds[round].opened) return "end";
    }
  }
  serve({ count }, { url, concurrency: CALLS });

  const replies = range(CALLS).map((call) => client.stream("count", `${call}`));
  const readers = replies.map((reply) => reply[Symbol.asyncIterator]());
  async function expectNext(reader, expected) {
    let text = "";
    while (text.length < expected.length) text += Buffer.from((await reader.next()).value);
    assert.equal(text, expected);
  }

  for (let round = 0, isLast = false; !isLast; round++) {
    await Promise.all(readers.map((reader, call) => expectNext(reader, `${call}/${round}\n`)));
    isLast = hasBatched;
    rounds.push(gate());
    rounds[round].open(isLast);
  }
  for (const reader of readers) {
    await expectNext(reader, "end");
    assert.ok((await reader.next()).done);
  }
}

scenario("concurrent calls stream in one request", async (context) => {
  const outcomes = [];
  await streamUntilBatched(context, async (request, response, body) => {
    const answer = await buffered(request, body);
    outcomes.push(...(JSON.parse(answer.text).results ?? [answer.text]));
    return answer.send(response);
  });

  // Otherwise each chunk would have been sent again on its own route.
  assert.ok(outcomes.some(({ accepted }) => accepted), JSON.stringify(outcomes));
});

scenario("calls stream on their own route if a node refuses the batch", async (context) => {
  await streamUntilBatched(context, (_request, response) => refuse(response, "invalid", 400));
});

test("a handler that waits for its output does not wait for the next tick", async (t) => {
  const sent = [];
  const output = new Output("call", async (_offset, chunk) => void sent.push(`${chunk}`));
  // No timer fires, and no stream becomes idle.
  t.mock.method(globalThis, "setTimeout", () => undefined);
  t.mock.method(performance, "now", () => 0);

  await output.write(Buffer.from("first"));
  await output.flush();
  await output.write(Buffer.from("second"));
  assert.deepEqual(sent, ["first"]);

  await output.flush();
  assert.deepEqual(sent, ["first", "second"]);
});
