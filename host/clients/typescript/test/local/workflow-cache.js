// A long journal is read once, and its cached copy never hides a change.
import assert from "node:assert/strict";

import { patient, range, scenario, waiting, wake } from "./support.js";

// More than a lease carries, so that a wake-up uses the cache.
const STEPS = 70;

/** A proxy that counts the journal entries in the node's answers. */
async function countingRelay(relay, { dropsRenewals = false } = {}) {
  const counted = { entries: 0 };
  const { url } = await relay(
    ({ kind }) => dropsRenewals && kind === "Renew",
    (frame) => {
      const { Written, Journal } = frame.a?.[1].Ok ?? {};
      counted.entries += (Written ?? Journal)?.entries.length ?? 0;
    },
  );
  return Object.assign(counted, { url });
}

scenario("300 turns of a loop cost a few entries each", async ({ client, serve, relay }) => {
  const TURNS = 300;
  const received = await countingRelay(relay);
  let runs = 0;
  async function loop(job) {
    for (const turn of range(TURNS)) {
      await job.step(`poll/${turn}`, () => runs++);
      await job.sleep(`pause/${turn}`, 1);
    }
  }
  const worker = serve({ loop }, { url: received.url });
  const id = await client.submit("loop");
  await client.result(id, { timeoutMs: 280_000 });
  await worker.stop();
  assert.equal(runs, TURNS);

  // A turn changes three entries. A replay for each turn would read 90,000.
  assert.ok(received.entries < 20 * TURNS, `the worker received ${received.entries} entries`);
  // Load only adds a replay for each timer that the node fires very late.
  const { attempts } = await client.task(id);
  assert.ok(attempts < TURNS / 4, `the handler started ${attempts} times`);
});

scenario("a wake-up reads only the changes of a journal", async ({ client, serve, relay }) => {
  // A worker caches nothing if a renewal learns of the suspension before the write does.
  const received = await countingRelay(relay, { dropsRenewals: true });
  async function long(job) {
    received.entries = 0;
    await Promise.all(range(STEPS).map((n) => job.step(`step/${n}`, () => n)));
    await job.waitForSignal("go");
  }
  const worker = serve({ long }, { url: received.url });
  const id = await client.submit("long", "", { heartbeatTimeoutMs: patient.timeoutMs });
  await wake(client, id, "go");
  await client.result(id, patient);
  await worker.stop();
  // The last step, which shows that the copy is valid, and the signal.
  assert.equal(received.entries, 2);
});

scenario("a retry from a step invalidates the cached journal", async ({ client, serve }) => {
  const seen = [];
  let quotes = 0;
  serve({
    async long(job) {
      await Promise.all(range(STEPS).map((n) => job.step(`step/${n}`, () => n)));
      const quote = await job.step("quote", () => ++quotes);
      // A retry keeps the signal, so the cached copy's last entry is still in the journal.
      await job.waitForSignal("accept");
      seen.push(quote);
      await job.waitForSignal("close");
      return quote;
    },
  });
  const id = await client.submit("long");
  await wake(client, id, "accept");
  await waiting(client, id, "close");
  await client.cancel(id, { graceMs: 0 });
  await client.retry(id, { from: "quote" });
  await wake(client, id, "close");
  assert.equal((await client.result(id, patient)).json(), 2);
  assert.deepEqual(seen, [1, 2, 2]);
});

scenario("a retry drops a cached child that it spawns again", async ({ client, serve }) => {
  serve({
    async long(job) {
      const child = job.spawn("part", job.attempt === 1 ? "absent" : "part");
      await Promise.all(range(STEPS).map((n) => job.step(`step/${n}`, () => n)));
      return (await child).text;
    },
    part: () => "respawned",
  });
  const id = await client.submit("long");
  await waiting(client, id, "part");
  await client.cancel(id, { graceMs: 0 });
  await client.remove((await client.tree(id)).tasks[1].id);
  await client.retry(id);
  assert.equal((await client.result(id, patient)).text, "respawned");
});
