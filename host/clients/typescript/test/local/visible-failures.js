// A failure that is being retried still reaches the worker's log and the caller that waits.
import assert from "node:assert/strict";

import { all, fail, gate, halted, patient, scenario, until, warningsOf } from "./support.js";

function chargeCard() {
  throw new Error(`the bank is down, request ${Math.random()}`);
}

scenario("ten minutes of retries log one stack", async ({ client, serve, skipTime, warnings }) => {
  serve({
    order: (job) => job.step("charge", chargeCard),
    patient: (job) => job.step("charge", chargeCard, { retries: 1_000, backoffMs: 60_000 }),
    caught: (job) => job.step("charge", chargeCard).catch(() => "caught"),
  });
  const ids = [];
  for (const name of ["order", "patient", "caught"]) {
    ids.push(await client.submit(name, "", { backoffMs: 60_000 }));
  }
  await skipTime("10m");

  for (const id of ids) {
    const lines = warnings.filter((text) => text.includes(id));
    const stacks = lines.filter((text) => /the bank is down.*\n {4}at .*chargeCard/s.test(text));
    assert.equal(stacks.length, 1, lines.join("\n"));
    assert.ok(lines.length <= 6, lines.join("\n"));
  }
});

scenario("a wait that times out names the failure", async ({ client, serve, mock }) => {
  // The read that explains a timeout gives up after a second, which a stalled machine can miss.
  mock.method(AbortSignal, "timeout", () => new AbortController().signal);
  serve({
    order: (job) => job.step("charge", chargeCard),
    parent: (job) => job.spawn("child", "order", "", { backoffMs: 60_000 }),
    twice: async (job) => (await job.step("a", () => 1), job.step("a", () => 1)),
  });
  const isFailing = async (id) => (await client.tree(id)).tasks.some((it) => it.state === "retrying");

  for (const [name, expected] of [
    ["order", /it is failing in the step "charge": Error: the bank is down/],
    ["parent", /it waits for task t\w+, which is failing in the step "charge"/],
    ["twice", /it is paused: PermanentError: the name "a" is used twice/],
  ]) {
    const options = { key: name, backoffMs: 60_000 };
    const id = await client.submit(name, "", options);
    await until(async () => (await isFailing(id)) || (await client.task(id)).finished);

    const limit = { timeoutMs: 1 };
    const error = { name: "TimedOutError", message: expected };
    await assert.rejects(client.wait(id, limit), error);
    await assert.rejects(client.result(id, limit), error);
    await assert.rejects(all(client.follow(id, limit)), error);
    await assert.rejects(client.run(name, "", { ...options, ...limit }), error);
  }
});

scenario("a wait without a timeout reports the failure once", async ({ client, serve }) => {
  let isFixed = false;
  serve({ order: (job) => job.step("charge", () => isFixed || chargeCard()) });
  const id = await client.submit("order", "", { backoffMs: 600_000 });

  const warnings = await warningsOf(async (texts) => {
    const results = [client.result(id), client.result(id)];
    await until(() => texts.length > 0);
    isFixed = true;
    await client.retry(id);
    await Promise.all(results);
  });
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /is failing in the step "charge": Error: the bank is down/);
});

for (const [title, again] of [["other output", ["1", "2", "3"]], ["no output", []]]) {
  scenario(`a reader learns of a retry with ${title}`, async ({ client, serve }) => {
    let read;
    async function* count(job) {
      if (job.attempt > 1) return yield* again;
      yield "12";
      await read.opened;
      fail(new Error("down"));
    }
    serve({ count });

    async function print(options) {
      read = gate();
      let text = "";
      for await (const chunk of client.follow(await client.submit("count"), options)) {
        text = (chunk.offset === 0 ? "" : text) + chunk.text;
        read.open();
      }
      return text;
    }
    await assert.rejects(print(patient), { name: "OutputRestartedError" });
    assert.equal(await print({ ...patient, restarts: true }), again.join(""));
  });
}

scenario("a drain logs what it waits for, for up to ten minutes", async (context) => {
  const { client, serve, warnings } = context;
  const [started, finished] = [gate(), gate()];
  const slow = () => (started.open(), finished.opened);
  const worker = serve({ order: (job) => job.step("slow", slow) }, { drainTimeoutMs: undefined });
  const id = await client.submit("order");
  await started.opened;

  const stopped = worker.stop();
  const line = await until(() => warnings.find((text) => text.includes("draining"))).finally(finished.open);
  const [, seconds] = new RegExp(`for at most (\\d+) s more: ${id}`).exec(line);
  assert.ok(seconds > 480 && seconds <= 600, line);

  await stopped;
  const { state, attempts } = await halted(client, id);
  assert.deepEqual([state, attempts], ["completed", 1]);
});
