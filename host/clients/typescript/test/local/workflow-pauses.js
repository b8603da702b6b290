// Only the application ends a run. Any other failure pauses it.
import assert from "node:assert/strict";

import { PermanentError, Worker } from "quorate";

import { all, fail, patient, paused, range, scenario, schemaOf, turns } from "./support.js";
import { fewRetries, waiting, wake } from "./support.js";

const pausing = { onFailure: "pause" };
const amount = schemaOf({ total: (value) => value ?? fail(new Error("required")) });

scenario("bad settings are refused before the worker runs", () => {
  for (const version of ["", "x".repeat(129), "a\nb", 7]) {
    assert.throws(() => new Worker({ version }), /`version` must be 1 to 128 bytes/);
  }
  assert.throws(() => new Worker({ onFailure: "retry" }), /`onFailure` must be "pause" or "fail"/);
  assert.throws(() => new Worker().session("a", () => 1, { onFailure: true }), /`onFailure` must/);
});

scenario("an outage of an hour pays one refund, and loses no message", async (context) => {
  const { client, serve, skipTime } = context;
  const refunds = [];
  let isDown = false;
  let tries = 0;
  const model = (message) => (isDown ? (tries++, fail(new Error("down"))) : `re: ${message}`);
  async function chat(job, message) {
    if (message === "refund") {
      await job.waitForSignal("approval");
      await job.step("refund", () => refunds.push(job.key("refund")));
    }
    return job.step("model", () => model(message));
  }
  serve({ chat: turns(chat) }, { ...pausing, version: "v1" });

  const session = client.session("chat", "Customer-42");
  const first = await session.send("refund");
  await waiting(client, first, "approval");
  const second = await session.send("thanks");
  isDown = true;
  await session.signal("approval");
  await skipTime("1h");

  const { state, run } = await paused(client, first);
  assert.deepEqual([state, run.version, run.pauses], ["retrying", "v1", true]);
  assert.deepEqual(run.failing, { step: "model", tries, error: "Error: down" });
  assert.deepEqual((await client.why(first)).run.failing, run.failing);
  const found = await all(client.sessions({ search: "customer" }));
  assert.deepEqual(found.map(({ name, status }) => [name, status]), [["Customer-42", "paused"]]);
  assert.deepEqual(await all(client.sessions({ search: "nobody" })), []);

  isDown = false;
  const third = await session.send("hello?");
  const replies = await Promise.all([first, second, third].map((id) => client.result(id, patient)));
  assert.deepEqual(replies.map(({ text }) => text), ["re: refund", "re: thanks", "re: hello?"]);
  assert.equal(refunds.length, 1);
});

scenario("a step's own retries count as its tries", async ({ client, serve, skipTime }) => {
  const options = { retries: 5, backoffMs: 600_000 };
  serve({ ask: (job) => job.step("model", () => fail(new Error("down")), options) });
  const id = await client.submit("ask");
  await skipTime(600_000);
  await waiting(client, id, "$retry/1/model");
  const failing = { step: "model", tries: 2, error: "Error: down" };
  assert.deepEqual((await client.task(id)).run.failing, failing);
});

scenario("a broken deploy and its rollback lose no turn", async ({ client, serve, skipTime }) => {
  const chat = async (job, message) => (await job.waitForSignal("go"), message);
  const good = serve({ chat: turns(chat) }, { ...pausing, version: "v1" });
  const session = client.session("chat", "a");
  const ids = [await session.send("waiting", fewRetries), await session.send("queued")];
  await waiting(client, ids[0], "go");
  const [agent] = await client.agents();
  assert.deepEqual([agent.version, agent.version_runs], ["v1", 1]);
  await good.stop();

  const typo = () => fail(new ReferenceError("modle is not defined"));
  const broken = serve({ chat: turns(typo) }, { ...pausing, version: "v2" });
  await session.signal("go");
  await skipTime("1h");
  assert.match((await paused(client, ids[0])).error, /ReferenceError: modle is not defined/);
  await broken.stop();

  serve({ chat: turns(chat) }, { ...pausing, version: "v1" });
  assert.equal((await client.result(ids[0], patient)).text, "waiting");
  await wake(client, ids[1], "go");
  assert.equal((await client.result(ids[1], patient)).text, "queued");
});

const ENDING = {
  own: () => fail(new PermanentError("declined")),
  "own in a step": (job) => job.step("charge", () => fail(new PermanentError("declined"))),
  "own and recorded": (job) =>
    job
      .step("charge", () => fail(new PermanentError("declined")))
      .finally(() => job.sleep("pause", 1)),
  "own in a child": (job) => job.spawn("child", "own"),
  "bad input": (job) => job.parse(amount),
};

const PAUSING = {
  "late input": async (job) => (await job.step("charge", () => 1), job.parse(amount)),
  "name twice": async (job) => (await job.step("a", () => 1), job.step("a", () => 1)),
  "bad result": (job) => job.step("charge", () => new WeakMap()),
  "bad event": (job) => job.step("a", () => job.emit(undefined)).finally(() => job.sleep("b", 1)),
  recorded: (job) =>
    job.step("charge", () => fail(new Error("down"))).finally(() => job.sleep("pause", 1)),
  "failed child": (job) => job.spawn("child", "flaky", "", { attempts: 1 }),
};

scenario("only the application's own errors end a run", async ({ client, serve }) => {
  const flaky = [() => fail(new Error("down")), { onFailure: "fail" }];
  const chat = turns(() => 1, { schema: amount });
  serve({ ...ENDING, ...PAUSING, flaky, chat }, { ...pausing, concurrency: 4 });

  for (const name of Object.keys(ENDING)) {
    const id = await client.submit(name, {});
    assert.equal((await client.wait(id, patient)).state, "dead-letter", name);
  }
  const badMessage = await client.session("chat", "a").send({});
  assert.equal((await client.wait(badMessage, patient)).state, "dead-letter");

  const ids = [];
  for (const name of Object.keys(PAUSING)) ids.push(await client.submit(name, {}));
  for (const id of ids) await paused(client, id);
  const listed = await all(client.tasks({ paused: true }));
  assert.deepEqual(listed.map(({ id }) => id).sort(), ids.sort());
  await assert.rejects(client.cancelAll({ paused: true }), /has no option `paused`/);
});

scenario("runs that resume together obey their quota", async ({ client, serve }) => {
  const count = 50;
  let isBroken = true;
  let running = 0;
  let peak = 0;
  async function order(job) {
    if (isBroken) job.emit(undefined);
    peak = Math.max(peak, ++running);
    await job.step("charge", () => 1);
    running--;
  }
  serve({ order }, { ...pausing, concurrency: 32 });
  const ids = await client.submitMany("order", range(count));
  for (const id of ids) await paused(client, id);

  await client.setQuota("few", { running: 4 });
  isBroken = false;
  assert.deepEqual(await client.retryAll({ paused: true }), { count, skipped: 0 });
  await Promise.all(ids.map((id) => client.result(id, patient)));
  assert.ok(peak <= 4, `${peak} runs at once`);
});
