// A replay shows a handler what the first run showed it, in the same order.
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";

import { PermanentError } from "quorate";

import { fail, gate, patient, paused, scenario, waiting, wake } from "./support.js";

scenario("a race of signals keeps its winner", async ({ client, serve }) => {
  const effects = [];
  serve({
    async order(job) {
      const signals = ["approve", "reject"].map((name) => job.waitForSignal(name).then(() => name));
      const winner = await Promise.race(signals);
      const action = winner === "approve" ? "pay" : "decline";
      await job.step(action, () => effects.push(action));
      await job.waitForSignal("close");
      return winner;
    },
  });
  const id = await client.submit("order");
  await wake(client, id, "reject");
  await waiting(client, id, "close");
  await client.signal(id, "approve");
  await client.signal(id, "close");
  assert.equal((await client.result(id, patient)).text, "reject");
  assert.deepEqual(effects, ["decline"]);
});

scenario("branches that share a counter keep their results", async ({ client, serve }) => {
  const overtaken = gate();
  serve({
    async counted(job) {
      let count = 0;
      const step = (body) => job.step(`step/${count++}`, body);
      const slow = async () => [
        await step(() => overtaken.opened.then(() => "slow 1")),
        await step(() => "slow 2"),
      ];
      const fast = async () => [
        await step(() => "fast 1"),
        await step(() => (overtaken.open(), "fast 2")),
      ];
      const results = await Promise.all([slow(), fast()]);
      await job.waitForSignal("go");
      return results.flat();
    },
  });
  const id = await client.submit("counted");
  await wake(client, id, "go");
  const results = (await client.result(id, patient)).json();
  assert.deepEqual(results, ["slow 1", "slow 2", "fast 1", "fast 2"]);
});

const mainPaths = {
  step: (job, effects) => job.step("main", () => effects.push("main")),
  child: (job) => void job.spawn("main", "absent"),
};
for (const [kind, mainPath] of Object.entries(mainPaths)) {
  scenario(`no ${kind} follows the fallback of a native timer`, async ({ client, serve }) => {
    const effects = [];
    const started = gate();
    const fellBack = gate();
    serve({
      async quote(job) {
        const slow = job.step("slow", () => (started.open(), fellBack.opened.then(() => "quoted")));
        // Only the first attempt's timer fires, so that a slow replay cannot lose the race.
        const timer = job.attempt === 1 ? started.opened.then(() => setTimeout(1)) : gate().opened;
        if (await Promise.race([slow, timer])) return mainPath(job, effects);

        await job.step("fallback", () => (fellBack.open(), effects.push("fallback")));
        await job.waitForSignal("go");
      },
    });
    const id = await client.submit("quote");
    await wake(client, id, "go");
    const { error } = await paused(client, id);
    assert.deepEqual(effects, ["fallback"]);
    assert.match(error, /would begin `main`, but never asked for `fallback`.*native timers/);
    assert.equal((await client.tree(id)).tasks.length, 1);
  });
}

scenario("a replayed failure has the fields of its cause", async ({ client, serve }) => {
  class Declined extends PermanentError {
    code = "expired";
    card = { last: 4242 };
    socket = new Map();
  }
  const effects = [];
  const causes = [];
  serve({
    async pay(job) {
      const { cause } = await job
        .step("charge", () => fail(new Declined("no")))
        .catch((error) => error);
      const action = cause?.code === "expired" ? "remind" : "block";
      await job.step(action, () => effects.push(action));
      const kind = [cause?.constructor.name, cause instanceof PermanentError];
      causes.push([...kind, cause?.message, cause?.card]);
      await job.waitForSignal("go");
    },
  });
  const id = await client.submit("pay");
  await wake(client, id, "go");
  await client.result(id, patient);
  assert.deepEqual(effects, ["remind"]);
  const expected = ["Declined", true, "no", { last: 4242 }];
  assert.deepEqual(causes, [expected, expected]);
});

scenario("a thrown value that is no Error is replayed", async ({ client, serve }) => {
  const thrown = ["busy", 7, { status: 429 }, null];
  serve({
    async odd(job) {
      const steps = thrown.map((value, index) => job.step(`${index}`, () => fail(value)));
      const outcomes = await Promise.allSettled(steps);
      await job.waitForSignal("go");
      return outcomes.map(({ reason }) => reason.cause);
    },
  });
  const id = await client.submit("odd");
  await wake(client, id, "go");
  assert.deepEqual((await client.result(id, patient)).json(), thrown);
});

scenario("an early signal with a step's name breaks no run", async ({ client, serve }) => {
  let refunds = 0;
  serve({
    async order(job) {
      await job.waitForSignal("returned");
      const refund = await job.step("refund", () => `refund ${++refunds}`);
      await job.waitForSignal("close");
      return refund;
    },
  });
  const id = await client.submit("order");
  await waiting(client, id, "returned");
  await client.signal(id, "refund", "from outside");
  await client.signal(id, "returned");
  await wake(client, id, "close");
  assert.equal((await client.result(id, patient)).text, "refund 1");
});
