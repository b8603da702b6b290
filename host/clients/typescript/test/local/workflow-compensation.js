// A handler that swallows its cancel does not go on with its work.
import assert from "node:assert/strict";

import { CancelledError } from "quorate";

import { gate, halted, patient, range, scenario, statusOf, turns, waiting } from "./support.js";

scenario("a loop that catches everything sends no mail after a Stop", async ({ client, serve }) => {
  const [sending, stopped] = [gate(), gate()];
  const mails = [];
  async function send(n) {
    if (n === 1) await (sending.open(), stopped.opened);
    mails.push(n);
  }
  async function campaign(job) {
    for (const n of range(40)) {
      try {
        await job.step(`mail/${n}`, () => send(n));
      } catch {
        // One bad address must not end the campaign.
      }
    }
  }
  serve({ campaign: turns(campaign) });

  const session = client.session("campaign", "a");
  const id = await session.send("go");
  await sending.opened;
  await session.stop();
  stopped.open();
  assert.deepEqual([(await client.wait(id, patient)).state, mails], ["cancelled", [0, 1]]);
});

const COMPENSATIONS = {
  "tests the error": (job, error, next) => error instanceof CancelledError && next(),
  "asks the job": (job, error, next) => job.cancelling && next(),
  "has its own steps": (job) => job.step("undo/1", () => "undone"),
};

for (const [title, compensate] of Object.entries(COMPENSATIONS)) {
  scenario(`a compensation that ${title} may follow a loop`, async ({ client, serve }) => {
    async function order(job) {
      const log = (n) => job.step(`log/${n}`, () => n);
      try {
        await log(0);
        await job.waitForSignal("message/0");
      } catch (error) {
        await compensate(job, error, () => log(1));
        throw error;
      }
    }
    serve({ order });

    const id = await client.submit("order");
    await waiting(client, id, "message/0");
    await client.cancel(id, { graceMs: 600_000 });
    const { state, run } = await halted(client, id);
    assert.deepEqual([state, run.cancel.outcome], ["cancelled", "compensated"]);
    assert.equal((await client.journal(id)).filter(({ name }) => name.endsWith("/1")).length, 1);
  });
}

scenario("new work a minute after a cancel pauses the run", async ({ client, serve, skipTime }) => {
  const effects = [];
  async function order(job) {
    await job.waitForSignal("approval").catch(() => undefined);
    await job.sleep("cool-off", "5m");
    return job.text === "returns" || job.step("ship", () => effects.push("ship"));
  }
  serve({ order });

  const ids = [await client.submit("order", "goes on"), await client.submit("order", "returns")];
  for (const id of ids) {
    await waiting(client, id, "approval");
    await client.cancel(id);
    await waiting(client, id, "cool-off");
  }
  await skipTime("5m");

  const task = await halted(client, ids[0]);
  assert.deepEqual([statusOf(task), task.run.until_retry, effects], ["paused", true, []]);
  assert.match(task.error, /the handler went on after its cancel/);
  assert.equal(statusOf(await halted(client, ids[1])), "completed");

  await client.retry(ids[0]);
  await client.result(ids[0], patient);
  assert.deepEqual(effects, ["ship"]);
});
