// A workflow that sets no option is safe through outages, deploys and cancels.
import assert from "node:assert/strict";

import { CancelledError, PermanentError } from "quorate";

import { fail, gate, halted, patient, scenario, shown, statusOf, turns, until } from "./support.js";
import { cluster, fewRetries, refuse, waiting, wake } from "./support.js";

/** An order's handler. Each effect is added to `effects`, unless `before` throws for its name. */
function shop(before = () => undefined) {
  const effects = [];
  const effect = (name) => async () => {
    await before(name);
    effects.push(name);
    return name;
  };

  async function order(job) {
    try {
      await job.step("charge", effect("charge"));
      if ((await job.waitForSignal("approval")).text === "yes") {
        return await job.step("ship", effect("ship"));
      }
    } catch (error) {
      if (error instanceof CancelledError) await job.step("undo", effect("undo"));
      throw error;
    }
    return await job.step("refund", effect("refund"));
  }
  return { order, effects };
}

scenario("an outage after a payment costs one payment", async ({ client, serve, skipTime }) => {
  let isDown = true;
  const { order, effects } = shop((name) => name === "ship" && isDown && fail(new Error("down")));
  serve({ order, chat: turns(order) }, { concurrency: 2 });

  const ids = [await client.submit("order"), await client.session("chat", "a").send("buy")];
  for (const id of ids) await wake(client, id, "approval", "yes");
  await skipTime("20s");
  isDown = false;
  await skipTime("30s");

  for (const id of ids) assert.equal((await client.result(id, patient)).text, "ship");
  assert.deepEqual(effects, ["charge", "charge", "ship", "ship"]);
});

scenario("a run pauses once it has begun, and a plain task does not", async (context) => {
  const { client, serve, skipTime } = context;
  const down = () => fail(new Error("down"));
  const inStep = (job) => job.step("charge", down);
  const afterWait = async (job) => (await job.sleep("nap", 1), down());
  const handlers = {
    plain: down,
    pausing: [down, { onFailure: "pause" }],
    inStep,
    afterWait,
    failing: [inStep, { onFailure: "fail" }],
  };
  serve({ ...handlers, chat: turns(down) }, { concurrency: 8 });

  const ids = { chat: await client.session("chat", "a").send("hello", fewRetries) };
  for (const name of Object.keys(handlers)) ids[name] = await client.submit(name, "", fewRetries);
  await skipTime("1h");

  const statuses = {};
  for (const [name, id] of Object.entries(ids)) statuses[name] = statusOf(await halted(client, id));
  assert.deepEqual(statuses, {
    plain: "dead-letter",
    pausing: "paused",
    inStep: "paused",
    afterWait: "paused",
    failing: "dead-letter",
    chat: "paused",
  });
  assert.equal((await client.task(ids.plain)).attempts, 3);
});

scenario("a plain cancel compensates, and no grace period does not", async ({ client, serve }) => {
  const { order, effects } = shop();
  serve({ order });

  for (const [options, expected] of [
    [undefined, ["charge", "undo"]],
    [{ graceMs: 0 }, ["charge"]],
  ]) {
    const id = await client.submit("order");
    await waiting(client, id, "approval");
    await client.cancel(id, options);
    assert.equal((await client.wait(id, patient)).state, "cancelled");
    assert.deepEqual(effects.splice(0), expected);
  }
});

scenario("a cancel during the first step undoes it", async ({ client, serve }) => {
  const [started, charged] = [gate(), gate()];
  const { order, effects } = shop((name) => name === "charge" && (started.open(), charged.opened));
  serve({ order });

  const id = await client.submit("order");
  await started.opened;
  await client.cancel(id);
  charged.open();
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.deepEqual(effects, ["charge", "undo"]);
});

scenario("a compensation outlasts an outage", async ({ client, serve, skipTime }) => {
  let isDown = true;
  const { order, effects } = shop((name) => name === "undo" && isDown && fail(new Error("down")));
  serve({ order });

  const id = await client.submit("order", "", fewRetries);
  await waiting(client, id, "approval");
  await client.cancel(id);
  await skipTime("1h");
  assert.equal(statusOf(await halted(client, id)), "paused");

  isDown = false;
  await client.retry(id);
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.equal((await client.task(id)).run.cancel.outcome, "compensated");
  assert.deepEqual(effects, ["charge", "undo"]);
});

scenario("a result that cannot be stored waits for an operator", async (context) => {
  const { client, serve, relay } = context;
  const { url } = await relay(({ kind, body, refuse }) => {
    const isResult = kind === "Write" && body.entries.some(({ name }) => name === "refused");
    return isResult && refuse("invalid", 400);
  });
  const runs = [];
  const results = { unencodable: () => undefined, refused: 1 };
  async function pay(job) {
    const charge = () => (runs.push(job.text), results[job.text]);
    await job.step(job.text, charge).catch(() => fail(new Error("the handler's own error")));
  }
  serve({ pay }, { url });

  for (const name of Object.keys(results)) {
    const task = await halted(client, await client.submit("pay", name));
    assert.deepEqual([statusOf(task), task.run.until_retry], ["paused", true], name);
    assert.ok(task.error.includes(`\`${name}\``), task.error);
  }
  assert.deepEqual(runs, Object.keys(results));
});

scenario("a turn keeps the message that it has emitted", async ({ client, serve }) => {
  const started = gate();
  const ends = {
    "fails in its step": (job) => job.step("model", () => fail(new PermanentError("refused"))),
    "fails at once": () => fail(new PermanentError("refused")),
    "is cancelled": (job) => job.step("model", () => (started.open(), new Promise(() => undefined))),
  };
  function chat(job, message) {
    job.emit(message);
    return ends[message](job);
  }
  serve({ chat: turns(chat) });

  for (const message of Object.keys(ends)) {
    const id = await client.session("chat", "a").send(message);
    if (message === "is cancelled") {
      await started.opened;
      await until(async () => (await client.journal(id)).length > 0);
      await client.cancel(id, { graceMs: 0 });
    }
    await client.wait(id, patient);
    assert.deepEqual(await shown(client, id), [message]);
  }
});

scenario("the events that report a final failure cost a retry none", async ({ client, serve }) => {
  let isFixed = false;
  async function chat(job) {
    job.emit("question");
    try {
      await job.step("model", () => isFixed || fail(new PermanentError("refused")));
    } catch (error) {
      job.emit("sorry");
      throw error;
    }
    job.emit("answer");
  }
  serve({ chat });

  const id = await client.submit("chat");
  await client.wait(id, patient);
  assert.deepEqual(await shown(client, id), ["question", "sorry"]);

  isFixed = true;
  await client.retry(id);
  await client.result(id, patient);
  assert.deepEqual(await shown(client, id), ["question", "sorry", "answer"]);
});

scenario("a task without a capability needs a worker with one handler", async (context) => {
  const { client, serve } = context;
  const refunds = [];
  const several = serve({ refund: () => refunds.push(1), ship: () => "shipped" });
  const { state, attempts, error } = await client.wait(await client.submit([]), patient);
  assert.deepEqual([state, attempts, refunds], ["dead-letter", 1, []]);
  assert.match(error, /names no capability.*refund, ship/);
  await several.stop();

  serve({ ship: () => "shipped" });
  assert.equal((await client.run([], "", patient)).text, "shipped");
});

scenario("a node of the last release is asked for its upgrade", async ({ proxy }) => {
  const { url } = await proxy((_, response) => refuse(response, "invalid", 400));
  const worker = cluster.worker({ url }).task("echo", (job) => job.data);
  await assert.rejects(worker.run(), /upgrade the nodes first/);
});
