// Waits for several things, long waits, and the locks around a wait.
import assert from "node:assert/strict";

import { StepFailedError } from "quorate";

import { fail, gate, patient, scenario, waiting, wake } from "./support.js";

const DAY_MS = 86_400_000;

scenario("`all` and `allSettled` take any mix", async ({ client, serve }) => {
  serve({
    upper: (job) => job.text.toUpperCase(),
    async mixed(job) {
      const [step, child, signal, sleep] = await job.all([
        job.step("step", () => 1),
        job.spawn("child", "upper", "a"),
        job.waitForSignal("signal"),
        job.sleep("sleep", 1),
      ]);
      const [failed, sent] = await job.allSettled([
        job.step("failing", () => fail(new Error(`attempt ${job.attempt}`))),
        job.waitForSignal("more"),
      ]);
      const isFirstFailure = failed.reason.reason !== `Error: attempt ${job.attempt}`;
      const outcomes = [failed.reason instanceof StepFailedError, isFirstFailure, sent.value.text];
      return [step, child.text, signal.text, sleep === undefined, ...outcomes];
    },
  });
  const id = await client.submit("mixed");
  await wake(client, id, "signal", "s");
  await wake(client, id, "more", "m");
  assert.deepEqual((await client.result(id, patient)).json(), [1, "A", "s", true, true, true, "m"]);
});

scenario("`first` takes any mix, and keeps its winner", async ({ client, serve, skipTime }) => {
  serve({
    part: () => "made",
    async decide(job) {
      const racers = [job.waitForSignal("approve"), job.sleep("late", DAY_MS)];
      if (job.text === "step") racers.push(job.step("step", () => ({ sum: 1 })));
      if (job.text === "child") racers.push(job.spawn("child", "part"));
      const { name, value } = await job.first(racers);
      await job.waitForSignal("close");
      return [name, value?.text ?? value];
    },
  });
  const winners = [
    ["approve", "yes"],
    ["step", { sum: 1 }],
    ["child", "made"],
    ["late", null],
  ];
  for (const [name, value] of winners) {
    const id = await client.submit("decide", name);
    if (name === "approve") await wake(client, id, "approve", "yes");
    if (name === "late") await waiting(client, id, "late").then(() => skipTime(DAY_MS));
    await waiting(client, id, "close");

    // The losers settle too, before the replay.
    if (name !== "approve") await client.signal(id, "approve");
    await skipTime(DAY_MS);
    await client.signal(id, "close");
    assert.deepEqual((await client.result(id, patient)).json(), [name, value]);
  }
});

scenario("a loser of `first` holds the task only if it is awaited", async ({ client, serve }) => {
  serve({
    async decide(job) {
      const reject = job.waitForSignal("reject");
      await job.first([job.waitForSignal("approve"), reject, job.sleep("late", DAY_MS)]);
      await client.get("ledger");
      await job.step("book", () => 1);
      await job.waitForSignal("close");
      return (await reject).text;
    },
  });
  const id = await client.submit("decide");
  await wake(client, id, "approve");
  await waiting(client, id, "close");
  assert.deepEqual((await client.task(id)).waiting.on, ["close"]);
  await client.signal(id, "close");
  await wake(client, id, "reject", "after all");
  assert.equal((await client.result(id, patient)).text, "after all");
});

scenario("a step that loses `first` does not delay the result", async ({ client, serve }) => {
  const completed = gate();
  serve({
    async hurry(job) {
      const racers = [job.step("slow", () => completed.opened), job.step("fast", () => 1)];
      return (await job.first(racers)).name;
    },
  });
  assert.equal((await client.result(await client.submit("hurry"), patient)).text, "fast");
  completed.open();
});

scenario("`skipTime` fires each timer in its turn", async ({ client, serve, skipTime }) => {
  serve({
    async remind(job) {
      await job.sleep("monday", DAY_MS);
      await job.sleep("tuesday", DAY_MS);
      return (await job.waitForSignal("reply", { timeoutMs: DAY_MS })) ?? "no reply";
    },
  });
  const id = await client.submit("remind");
  const awaited = async () => (await client.task(id)).waiting.on;
  await waiting(client, id, "monday");
  await skipTime(DAY_MS / 2);
  assert.deepEqual(await awaited(), ["monday"]);
  await skipTime(2 * DAY_MS);
  assert.deepEqual(await awaited(), ["reply"]);
  await skipTime(DAY_MS);
  assert.equal((await client.task(id)).state, "completed");
  assert.equal((await client.result(id, patient)).text, "no reply");
  await assert.rejects(skipTime(-1), /`ms` must be/);
});
