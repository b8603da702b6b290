// Key writes are numbered, so that they leave no idempotency keys behind.
import assert from "node:assert/strict";
import crypto from "node:crypto";
import { syncBuiltinESMExports } from "node:module";
import { mock } from "node:test";

import { ConflictError, Worker } from "quorate";

import { buffered, gate, range, refuse, scenario } from "./support.js";

const sequenceOf = ({ url }) => new URLSearchParams(url.split("?")[1]).get("sequence");
const PUT = JSON.stringify({ put: { revision: "1" } });

/** A proxy that records each write as `key`, or as `NUMBER.OLDEST`. */
async function recording(proxy, intercept = () => false) {
  const sent = [];
  const senders = new Set();
  const { client } = await proxy((request, response, body) => {
    const [sender, ...numbers] = sequenceOf(request)?.split(".") ?? [];
    if (request.headers["idempotency-key"]) sent.push("key");
    if (sender) {
      senders.add(sender);
      sent.push(numbers.join("."));
    }
    return intercept(request, response, body);
  });
  return { client, sent, senders };
}

scenario("key writes do not use up a namespace's idempotency keys", async ({ client }) => {
  await client.setQuota("few", { stored: { idempotency_keys: 5 } });
  for (const n of range(10)) {
    await client.put("a", n);
    await assert.rejects(client.put("a", n, { ifAbsent: true }), ConflictError);
    await client.txn([], [{ put: { key: "a", value: { text: "b" } } }]);
    assert.equal(await client.delete("a"), true);
  }
});

scenario("a write whose answer is lost is applied once", async ({ proxy }) => {
  const applied = gate();
  const overtaken = gate();
  const { client, sent } = await recording(proxy, async (request, response, body) => {
    if (sent.length !== 2) return false;
    applied.open(await buffered(request, body));
    await overtaken.opened;
    return response.destroy();
  });

  await client.put("a", "first");
  const lost = client.put("a", "lost");
  await applied.opened;
  overtaken.open(await client.put("a", "later"));
  await lost;
  const { text, version } = await client.get("a");
  assert.deepEqual([text, version], ["later", 3]);

  await client.delete("a");
  await client.txn([], [{ "delete-range": { prefix: "a/" } }]);
  assert.deepEqual(sent, ["key", "1.1", "2.1", "1.1", "3.3", "key"]);
});

scenario("writes have keys until a node offers numbers", async ({ proxy }) => {
  const { client, sent } = await recording(proxy, (_request, response) =>
    response.writeHead(200, sent.length === 2 ? { "quorate-sequence": "1" } : {}).end(PUT),
  );

  for (const n of range(3)) await client.put("a", n);
  assert.deepEqual(sent, ["key", "key", "1.1"]);
});

scenario("a client that was idle starts a new sequence", async ({ proxy }) => {
  const { client, sent, senders } = await recording(proxy);
  for (const n of range(2)) await client.put("a", n);

  const later = Date.now() + 60_000;
  const clock = mock.method(Date, "now", () => later);
  try {
    for (const n of range(2)) await client.put("a", n);
  } finally {
    clock.mock.restore();
  }
  assert.deepEqual(sent, ["key", "1.1", "key", "1.1"]);
  assert.equal(senders.size, 2);
});

scenario("a stuck write does not exhaust the window of numbers", async ({ proxy }) => {
  const released = gate();
  const { client, sent, senders } = await recording(proxy, async ({ url }, response) => {
    if (url.includes("stuck")) await released.opened;
    return response.writeHead(200, { "quorate-sequence": "1" }).end(PUT);
  });

  await client.put("a", "");
  const stuck = client.put("stuck", "");
  for (const n of range(64)) await Promise.all(range(64).map(() => client.put("a", n)));
  released.open();
  await stuck;
  assert.deepEqual([sent.includes("4096.1"), sent.includes("4097.1")], [true, false]);
  assert.equal(senders.size, 2);
});

scenario("a write whose number a clone has used is applied once", async ({ proxy }) => {
  const { client, sent, senders } = await recording(proxy, async (request) => {
    if (sent.length === 2) await buffered(request, "clone");
  });

  for (const value of ["first", "other", "third"]) await client.put("a", value);
  assert.equal((await client.get("a")).version, 4);
  assert.deepEqual([sent, senders.size], [["key", "1.1", "key", "1.1"], 2]);
});

scenario("a conflict after a lost answer does not repeat the write", async ({ proxy }) => {
  const { client, sent } = await recording(proxy, (request, response) => {
    if (sent.length === 2) return response.destroy();
    return sent.length === 3 && refuse(response, "conflict", 409);
  });

  await client.put("a", "");
  await assert.rejects(client.put("a", ""), ConflictError);
  assert.deepEqual(sent, ["key", "1.1", "1.1"]);
});

scenario("a clone has its own worker name, write numbers and keys", async ({ proxy }) => {
  const { client, senders } = await recording(proxy);
  const worker = new Worker();
  const { pid } = process;
  const identities = new Set();

  const random = mock.method(crypto, "randomUUID", () => "the same in every clone");
  syncBuiltinESMExports();
  try {
    await client.put("a", "");
    for (const clone of range(3)) {
      Object.defineProperty(process, "pid", { value: pid + clone });
      await client.put("a", "");
      identities.add(worker.name).add(await client.submit("work"));
    }
  } finally {
    Object.defineProperty(process, "pid", { value: pid });
    random.mock.restore();
    syncBuiltinESMExports();
  }
  assert.deepEqual([identities.size, senders.size], [6, 3]);
});
