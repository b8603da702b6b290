// What a page needs to open a session: a ticket, and the events of the last turns.
import assert from "node:assert/strict";

import { all, buffered, cluster, next, patient, range, scenario, turns, waiting } from "./support.js";

const invalid = { kind: "invalid" };
const echo = turns((job, message) => job.emit(message));
const valuesOf = (events) => events.filter(({ kind }) => kind === "data").map((it) => it.json());

scenario("a ticket allows only what it names", async ({ client, serve, settings }) => {
  async function chat(job, message) {
    job.emit(message);
    await job.waitForSignal("approve");
  }
  serve({ chat: turns(chat) });
  const session = client.session("chat", "a");
  const holding = ({ token }, name = "a") =>
    cluster.client({ ...settings, token }).session("chat", name);
  const minutesLeft = ({ expires }) => Math.round((expires / 1_000 - Date.now()) / 60_000);

  const reader = await session.ticket();
  const writer = await session.ticket({ ttl: "2h", allow: ["send", "stop"], signals: ["approve"] });
  const brief = await session.ticket({ ttl: 600_000 });
  assert.deepEqual([reader, writer, brief].map(minutesLeft), [60, 120, 10]);

  const page = cluster.client({ ...settings, token: writer.token });
  const { id } = await page.request("POST", "/v1/sessions/chat/a/turns", { input: "hi" });
  await waiting(client, id, "approve");
  assert.deepEqual(valuesOf(await all(holding(reader).events({ follow: false }))), ["hi"]);

  const forbidden = { status: 403 };
  await assert.rejects(holding(reader).stop(), forbidden);
  await assert.rejects(holding(reader).signal("approve"), forbidden);
  await assert.rejects(all(holding(reader, "b").events({ follow: false })), forbidden);
  await assert.rejects(all(holding(writer).events({ follow: false })), forbidden);

  assert.equal(await holding(writer).signal("approve"), id);
  await client.result(id, patient);
  assert.equal(await holding(writer).stop(), undefined);
});

scenario("bad options of a ticket are refused", async ({ client }) => {
  const session = client.session("chat", "a");
  const lifetimes = [{ ttl: "soon" }, { ttl: 0 }, { ttl: "2d" }, { tll: 1 }, "1h"];
  const rights = [{ allow: "send" }, { allow: ["state"] }, { allow: [] }, { signals: "approve" }];
  for (const options of [...lifetimes, ...rights]) {
    await assert.rejects(session.ticket(options), invalid);
  }
});

scenario("a stream starts with the last turns", async ({ client, serve }) => {
  serve({ chat: echo });
  const session = client.session("chat", "a");
  for (const number of range(3)) await client.result(await session.send(number), patient);
  const read = async (options) => valuesOf(await all(session.events({ follow: false, ...options })));

  assert.deepEqual(await read({ lastTurns: 2 }), [1, 2]);
  assert.deepEqual(await read({ lastTurns: 40 }), [0, 1, 2]);
  assert.deepEqual(await read({ lastTurns: 0 }), []);
  assert.deepEqual(await read({ lastTurns: 1, after: 0 }), [0, 1, 2]);

  for (const lastTurns of [-1, 1.5, "2", 41]) await assert.rejects(read({ lastTurns }), invalid);
  await assert.rejects(all(client.events(await session.send(3), { lastTurns: 1 })), invalid);
});

scenario("such a stream resumes after its latest event", async ({ client, serve, proxy }) => {
  serve({ chat: echo });
  const session = client.session("chat", "a");
  const run = async (number) => client.result(await session.send(number), patient);
  for (const number of range(2)) await run(number);

  const relay = await proxy();
  const reader = relay.client.session("chat", "a").events({ lastTurns: 1 });
  const events = [await next(reader), await next(reader)];
  relay.cut();

  // The reader reconnects only when it is asked for more, and then three turns have ended.
  for (const number of [2, 3, 4]) await run(number);
  for await (const event of reader) {
    if (valuesOf([event])[0] === 4) break;
    events.push(event);
  }
  assert.deepEqual(valuesOf(events), [1, 2, 3]);
});

scenario("it misses no turn if it breaks before any event", async ({ client, serve, proxy }) => {
  serve({ chat: echo });
  const session = client.session("chat", "a");

  // The first connection gets the start of the empty stream, and ends once three turns have.
  async function breakEarly({ method, url, headers }, response) {
    const answer = await buffered({ method, headers, url: url.replace("true", "false") });
    for (const number of range(3)) await client.result(await session.send(number), patient);
    answer.send(response);
    return true;
  }
  let connections = 0;
  const relay = await proxy(
    (request, response) =>
      request.url.includes("/events") && connections++ === 0 && breakEarly(request, response),
  );

  const reader = relay.client.session("chat", "a").events({ lastTurns: 1 });
  assert.equal((await next(reader)).json(), 0);
  await reader.return();
});
