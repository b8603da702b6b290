// A graceful cancel stops every branch of a workflow, and lets each compensate.
import assert from "node:assert/strict";

import { CancelledError } from "quorate";

import { fail, patient, scenario, until, waiting } from "./support.js";

const graceful = { graceMs: 3_600_000 };

scenario("a cancel during a step stops the next spawn", async ({ client, serve }) => {
  const effects = [];
  serve({
    ship: () => effects.push("ship"),
    async order(job) {
      await job.step("charge", () => (effects.push("charge"), client.cancel(job.id, graceful)));
      try {
        await job.spawn("ship", "ship");
      } catch (error) {
        await job.step("refund", () => effects.push("refund"));
        throw error;
      }
    },
  });
  const id = await client.submit("order");
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.equal((await client.tree(id)).tasks.length, 1);
  assert.deepEqual(effects, ["charge", "refund"]);
});

scenario("a cancel under `Promise.all` stops every branch", async ({ client, serve }) => {
  const effects = [];
  serve({
    async trip(job) {
      const book = async (name) => {
        await job.waitForSignal(`offer/${name}`);
        await job.step(`book/${name}`, () => effects.push(`book ${name}`));
      };
      try {
        await Promise.all([book("flight"), book("hotel")]);
      } catch (error) {
        await job.waitForSignal("confirm");
        await job.step("refund", () => effects.push("refund"));
        throw error;
      }
    },
  });
  const id = await client.submit("trip");
  await waiting(client, id, "offer/hotel");
  await client.cancel(id, graceful);
  await waiting(client, id, "confirm");
  for (const name of ["offer/flight", "offer/hotel", "confirm"]) await client.signal(id, name);
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.deepEqual(effects, ["refund"]);
});

scenario("every branch finishes its compensation", async ({ client, serve }) => {
  const effects = [];
  async function branch(job, name, undos) {
    try {
      await job.waitForSignal(name);
    } finally {
      for (const undo of undos) await job.step(undo, () => effects.push(undo));
    }
  }
  serve({
    trip: (job) => Promise.all([branch(job, "flight", []), branch(job, "hotel", ["call", "mail"])]),
  });
  const id = await client.submit("trip");
  await waiting(client, id, "hotel");
  await client.cancel(id, graceful);
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.deepEqual(effects, ["call", "mail"]);
});

scenario("`cancelling` turns true at the same place in a replay", async ({ client, serve }) => {
  const seen = [];
  serve({
    async trip(job) {
      await job.step("book", () => 1);
      const before = job.cancelling;
      const error = await job.waitForSignal("depart").catch((error) => error);
      seen.push([before, error instanceof CancelledError, job.cancelling]);
      await job.waitForSignal("confirm");
      throw error;
    },
  });
  const id = await client.submit("trip");
  await waiting(client, id, "depart");
  await client.cancel(id, graceful);
  await waiting(client, id, "confirm");
  await client.signal(id, "confirm");
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  const expected = [false, true, true];
  assert.deepEqual(seen, [expected, expected]);
});

scenario("a cancel interrupts a step's long back-off", async ({ client, serve }) => {
  const effects = [];
  serve({
    async order(job) {
      const charge = () => (effects.push("charge"), fail(new Error("down")));
      await job
        .step("charge", charge, { retries: 5, backoffMs: 3_600_000 })
        .finally(() => job.step("release", () => effects.push("release")));
    },
  });
  const id = await client.submit("order");
  await until(async () => (await client.task(id)).waiting);
  await client.cancel(id, graceful);
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.deepEqual(effects, ["charge", "release"]);
});

scenario("a divergence leaves the compensation to a later attempt", async ({ client, serve }) => {
  const refunds = [];
  async function order(job) {
    if (job.attempt !== 2) await job.step("reserve", () => 1);
    await job
      .waitForSignal("go")
      .finally(() => job.step("refund", () => refunds.push(job.attempt)));
  }
  serve({ order: [order, { strict: true }] });
  const id = await client.submit("order");
  await waiting(client, id, "go");
  await client.cancel(id, { graceMs: patient.timeoutMs });
  assert.deepEqual([(await client.wait(id, patient)).state, refunds], ["cancelled", [3]]);
});
