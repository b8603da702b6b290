// Waits for tasks share requests, and a submission can wait for its task.
import assert from "node:assert/strict";

import { NotFoundError, PermanentError, TaskFailedError, TimedOutError } from "quorate";

import { buffered, gate, patient, problem, range, refuse, scenario, until } from "./support.js";

const WAIT = "/v1/tasks:wait";
const LANES = 14;

const idOf = (n) => `t${n.toString(16).padStart(16, "0")}`;
const event = (name, data) => `event: ${name}\ndata: ${JSON.stringify(data)}\n\n`;
const ended = (id) => event("task", { id, task: { id, state: "completed" } });

/** Stands in for a node, and leaves each wait open for the test to answer. */
async function heldWaits(proxy, { buffers = false } = {}) {
  const requests = [];
  const { client } = await proxy((request, response, body) => {
    // On a busy machine, the client also asks whether its node is alive.
    if (request.method !== "POST") return false;

    response.writeHead(200, { "content-type": "text/event-stream" });
    if (buffers) response.flushHeaders();
    else response.write(":\n\n");
    return requests.push({ ...JSON.parse(body), response });
  });
  return { client, requests, nth: (n) => until(() => requests[n]) };
}

scenario("one request carries 10,000 waits", async ({ proxy }) => {
  const { client, requests, nth } = await heldWaits(proxy);
  const ids = range(10_001).map(idOf);
  const waits = Promise.all(ids.map((id) => client.wait(id)));
  await nth(1);
  for (const { ids, response } of requests) response.end(ids.map(ended).join(""));

  const answered = (await waits).map(({ id }) => id);
  assert.deepEqual(answered, ids);
  assert.deepEqual(requests.map(({ ids }) => ids.length).sort(), [1, 10_000]);
});

scenario("shared waits keep their own results and errors", async ({ client, proxy, serve }) => {
  const routes = new Set();
  const relay = await proxy(({ url }) => void routes.add(url));
  const ids = await client.submitMany("echo", range(50));
  const results = Promise.all([...ids, ids[0]].map((id) => relay.client.result(id, patient)));
  await Promise.all([
    assert.rejects(relay.client.wait(idOf(2 ** 40)), NotFoundError),
    assert.rejects(relay.client.wait("t1"), { kind: "invalid" }),
    assert.rejects(relay.client.wait(ids[1], { timeoutMs: 50 }), TimedOutError),
  ]);

  serve({ echo: (job) => job.data }, { concurrency: 50 });
  const values = (await results).map((result) => result.json());
  assert.deepEqual(values, [...range(50), 0]);

  // A task is also read to explain a timeout or a long wait.
  for (const id of ids) routes.delete(`/v1/tasks/${id}`);
  assert.deepEqual(routes, new Set([WAIT, "/v1/tasks/t1"]));
});

scenario("another spelling of an id joins the shared request", async ({ proxy }) => {
  const id = idOf(10);
  const spelled = id.toUpperCase();
  const { client } = await proxy(({ url }, response, body) => {
    if (url === `/v1/tasks/${spelled}`) return response.end(JSON.stringify({ id, state: "queued" }));
    return response.end(JSON.parse(body).ids.map(ended).join(""));
  });
  assert.deepEqual(await client.wait(spelled), { id, state: "completed" });
});

scenario("a refused request fails each of its waits", async ({ proxy }) => {
  const { client } = await proxy((_request, response) => refuse(response, "forbidden", 403));
  const waits = range(2).map((n) => client.wait(idOf(n)));
  await Promise.all(waits.map((wait) => assert.rejects(wait, { kind: "forbidden" })));
});

scenario("waits that began one by one gather in one request", async ({ proxy }) => {
  const { client, requests, nth } = await heldWaits(proxy);
  const waits = [];
  for (const n of range(LANES + 3)) {
    waits.push(client.wait(idOf(n)));
    if (n < LANES) await nth(n);
  }
  assert.equal(requests.at(-1).wait_ms, 10);

  requests[0].response.end();
  const { ids, wait_ms, response } = await nth(LANES);
  assert.deepEqual([ids.length, wait_ms], [waits.length, 30_000]);
  await until(() => requests.slice(1, LANES).every(({ response }) => response.destroyed));

  response.end(ids.map(ended).join(""));
  await Promise.all(waits);
  assert.equal(requests.length, LANES + 1);
});

scenario("a wait is repeated after a cut and after an outage", async ({ proxy }) => {
  const { client, nth } = await heldWaits(proxy);
  const [first, second] = range(2).map((n) => client.wait(idOf(n)));
  const { response } = await nth(0);
  response.write(ended(idOf(0)));
  await first;
  response.destroy();

  const repeat = await nth(1);
  assert.deepEqual(repeat.ids, [idOf(1)]);
  repeat.response.end(event("failed", { id: idOf(1), problem: problem("unavailable", 503) }));
  (await nth(2)).response.end(ended(idOf(1)));
  assert.equal((await second).id, idOf(1));
});

scenario("a wait fails once an outage outlasts the client's timeout", async ({ proxy }) => {
  const outage = event("failed", { id: idOf(1), problem: problem("unavailable", 503) });
  const { client } = await proxy((_request, response) => response.end(outage), { timeoutMs: 200 });
  await assert.rejects(client.wait(idOf(1)), { kind: "unavailable" });
});

scenario("a proxy that buffers does not tie one wait to another", async ({ client, proxy }) => {
  const relay = await proxy(async (request, response, body) => {
    const isLong = request.url === WAIT && JSON.parse(body).wait_ms > 1_000;
    return isLong || (await buffered(request, body)).send(response);
  });
  const ids = await client.submitMany("unserved", range(2));
  const waits = ids.map((id) => relay.client.wait(id));
  for (const [n, id] of ids.entries()) {
    await client.cancel(id);
    assert.equal((await waits[n]).state, "cancelled");
  }
});

scenario("requests are short while a proxy is known to buffer bodies", async ({ proxy }) => {
  const { client, nth } = await heldWaits(proxy, { buffers: true });
  const ids = range(3).map(idOf);
  const waits = ids.map((id) => client.wait(id));
  assert.equal((await nth(0)).wait_ms, 30_000);

  // The last request has only one task, and so delays no other.
  for (const [n, waitMs] of [250, 250, 20_000].entries()) {
    const request = await nth(n + 1);
    assert.deepEqual([request.ids, request.wait_ms], [ids.slice(n), waitMs]);
    request.response.end(ended(ids[n]));
    await waits[n];
  }
});

scenario("a wait ends ahead of others behind a proxy that buffers bodies", async ({ client, proxy }) => {
  const relay = await proxy(async (request, response, body) => {
    response.writeHead(200, { "content-type": "text/event-stream" }).flushHeaders();
    const { ids, wait_ms } = JSON.parse(body);
    // The test never lets a long request expire. A repeat after a timeout takes a second.
    const isHeld = ids.length > 1 && wait_ms >= 1_000;
    return isHeld || response.end((await buffered(request, body)).text);
  });
  const ids = await client.submitMany("unserved", range(2));
  const waits = ids.map((id) => relay.client.wait(id, patient));
  for (const [n, id] of ids.entries()) {
    await client.cancel(id);
    assert.equal((await waits[n]).state, "cancelled");
  }
});

scenario("`run` takes one request for a task that ends in time", async ({ client, proxy, serve }) => {
  const urls = [];
  const relay = await proxy(({ url }) => void urls.push(url));
  serve({ echo: (job) => job.data, broken: () => Promise.reject(new PermanentError("broken")) });
  assert.equal((await client.run("echo", "a", { key: "a" })).text, "a");

  // The repeat finds its task completed, however slow the machine is.
  assert.equal((await relay.client.run("echo", "a", { key: "a" })).text, "a");
  assert.equal(urls.length, 1);

  assert.equal((await client.run("echo", Buffer.alloc(70_000))).data.length, 70_000);
  await assert.rejects(client.run("broken"), TaskFailedError);
  await assert.rejects(client.run("echo", "", { priority: 99 }), { kind: "invalid" });
  await assert.rejects(client.run("echo", "", { timeout: 1 }), /no option `timeout`/);
  await assert.rejects(client.run("unserved", "", { timeoutMs: 20 }), /task t\w+ has not ended/);
});

scenario("many or slow runs share requests", async ({ proxy, serve }) => {
  const submissions = [];
  const awaited = new Set();
  const allWait = gate();
  const { client } = await proxy(({ url }, _response, body) => {
    if (url === WAIT) JSON.parse(body).ids.forEach((id) => awaited.add(id));
    else submissions.push(url);
    if (awaited.size === 20) allWait.open();
  });
  const results = Promise.all(range(20).map(async (n) => (await client.run("echo", n)).json()));
  await allWait.opened;

  serve({ echo: (job) => job.data }, { concurrency: 20 });
  assert.deepEqual(await results, range(20));
  // Four are held, one goes at once, and the rest share a batch.
  assert.equal(submissions.length, 6);
});
