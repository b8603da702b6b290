// A step's timeout, retries and schema, and what becomes of a step when its attempt ends.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setImmediate } from "node:timers/promises";

import { PermanentError, RetryLater, TimedOutError, Worker } from "quorate";

import { fail, gate, halted, patient, paused, scenario, schemaOf, statusOf, until, wake } from "./support.js";

const HOUR_MS = 3_600_000;
const number = (value) => (typeof value === "number" ? value : fail(new Error("not a number")));

scenario("a running step is recorded before its attempt fails", async ({ client, serve }) => {
  const failed = gate();
  let charges = 0;
  serve({
    async order(job) {
      const charge = job.step("charge", async () => {
        charges++;
        await failed.opened;
        // A worker that did not wait would have reported the failure before this is answered.
        return (await client.task(job.id)).state;
      });
      const reserve = job.step("reserve", () => job.attempt > 1 || fail(new Error("flaky")));
      return Promise.all([charge, reserve]).finally(failed.open);
    },
  });
  const id = await client.submit("order", "", { backoffMs: 1 });
  assert.deepEqual((await client.result(id, patient)).json(), ["leased", true]);
  assert.equal(charges, 1);
});

scenario("RetryLater in a step defers the task past `finally`", async ({ client, serve }) => {
  const effects = [];
  serve({
    async publish(job) {
      try {
        return await job.step("upload", () => {
          effects.push("upload");
          return job.attempt === 1 ? fail(new RetryLater(1, "rate limited")) : "uploaded";
        });
      } finally {
        await job.step("tidy", () => effects.push("tidy"));
      }
    },
  });
  const id = await client.submit("publish", "", { attempts: 1 });
  assert.equal((await client.result(id, patient)).text, "uploaded");
  assert.deepEqual(effects, ["upload", "upload", "tidy"]);
});

scenario("a recorded failure says how to retry from its step", async ({ client, serve }) => {
  const effects = [];
  let isDown = true;
  serve({
    async publish(job) {
      await job.step("render", () => effects.push("render"));
      try {
        return await job.step("upload", () => {
          effects.push("upload");
          return isDown ? fail(new Error("the store is down")) : "uploaded";
        });
      } finally {
        await job.step("tidy", () => effects.push("tidy"));
      }
    },
  });
  const advice = /the store is down .*`quorate task retry t\w+ --from upload`/;
  const id = await client.submit("publish", "", { backoffMs: 1 });
  assert.match((await paused(client, id)).error, advice);
  isDown = false;
  await client.retry(id);
  assert.match((await paused(client, id)).error, advice);

  await assert.rejects(client.retry(id, { from: "uplaod" }), /no step `uplaod`/);
  await client.retry(id, { from: "upload" });
  assert.equal((await client.result(id, patient)).text, "uploaded");
  assert.deepEqual(effects, ["render", "upload", "tidy", "upload", "tidy"]);
});

scenario("a schema gives a step's Date back in every attempt", async ({ client, serve }) => {
  const schema = schemaOf({ at: (text) => new Date(text) });
  const receipts = [];
  serve({
    async order(job) {
      receipts.push(await job.step("charge", () => ({ at: new Date(5) }), { schema }));
      await job.waitForSignal("go");
    },
  });
  const id = await client.submit("order");
  await wake(client, id, "go");
  await client.result(id, patient);
  assert.deepEqual(receipts, [{ at: new Date(5) }, { at: new Date(5) }]);
});

scenario("a value that does not fit its schema fails once", async ({ client, serve }) => {
  const schema = schemaOf({ total: number });
  const slow = { "~standard": { validate: async (value) => ({ value }) } };
  serve({
    parse: (job) => job.parse(schema).total + 1,
    step: (job) => job.step("sum", () => ({ total: "1" }), { schema }),
    slow: (job) => job.parse(slow),
    none: (job) => job.step("sum", () => 1, { schema: Date }),
    noneToParse: (job) => job.parse(Date),
  });
  assert.equal((await client.call("parse", { total: 1 }, patient)).json(), 2);

  for (const [capability, input, message] of [
    ["parse", { total: "1" }, /the input is invalid: `total`: not a number/],
    ["parse", "{", /the input is not JSON/],
    ["step", {}, /the result of the step "sum" is invalid: `total`: not a number/],
    ["slow", {}, /asynchronous/],
    ["none", {}, /`schema` must be a Standard Schema/],
    ["noneToParse", {}, /`schema` must be a Standard Schema/],
  ]) {
    const task = await halted(client, await client.submit(capability, input));
    assert.match(task.error, message);
    const status = capability === "step" ? "paused" : "dead-letter";
    assert.deepEqual([statusOf(task), task.attempts], [status, 1]);
  }
});

scenario("a step's timeout aborts each try, and is replayed", async ({ client, serve }) => {
  const signals = [];
  const causes = [];
  serve({
    async quote(job) {
      const hang = (signal) => (signals.push(signal), once(signal, "abort"));
      const options = { timeoutMs: 1, retries: 1, backoffMs: 1 };
      const { cause } = await job.step("slow", hang, options).catch((error) => error);
      causes.push([cause instanceof TimedOutError, cause.kind, cause.message]);
      await job.waitForSignal("go");
      return [
        await job.step("fast", (signal) => signal.aborted, { timeoutMs: HOUR_MS }),
        await job.step("plain", (...parameters) => parameters.length),
      ];
    },
  });
  const id = await client.submit("quote");
  await wake(client, id, "go");
  assert.deepEqual((await client.result(id, patient)).json(), [false, 0]);
  const aborted = signals.map((signal) => signal.aborted);
  assert.deepEqual(aborted, [true, true]);
  const expected = [true, "timeout", "the step took longer than 1 ms"];
  assert.deepEqual(causes, [expected, expected]);
});

scenario("`stepRetries` is the default of a handler's steps", async ({ client, serve }) => {
  const runs = { default: 0, own: 0, permanent: 0 };
  async function flaky(job) {
    const step = (name, error, options) =>
      job.step(name, () => (runs[name]++, fail(error)), { backoffMs: 1, ...options });
    await Promise.allSettled([
      step("default", new Error()),
      step("own", new Error(), { retries: 0 }),
      step("permanent", new PermanentError()),
    ]);
  }
  serve({ flaky: [flaky, { stepRetries: 3 }] });
  await client.result(await client.submit("flaky"), patient);
  assert.deepEqual(runs, { default: 4, own: 1, permanent: 1 });
  assert.throws(() => new Worker().task("a", flaky, { stepRetries: -1 }), /`stepRetries` must be/);
});

scenario("a step's long back-off holds no slot", async ({ client, serve, skipTime }) => {
  // The name of the back-off's timer has to hold the longest name of a step.
  const name = "n".repeat(256);
  let runs = 0;
  serve({
    echo: (job) => job.text,
    async outlast(job) {
      const body = () => fail(new Error(`run ${++runs}`));
      return job.step(name, body, { retries: 2, backoffMs: HOUR_MS }).catch(({ reason }) => reason);
    },
  });
  const id = await client.submit("outlast");
  await until(async () => (await client.task(id)).waiting);
  const other = await client.submit("echo", "the only slot is free");
  assert.equal((await client.result(other, patient)).text, "the only slot is free");
  assert.equal(runs, 1);

  await skipTime(HOUR_MS);
  assert.equal(runs, 2);
  await skipTime(HOUR_MS);
  assert.equal((await client.result(id, patient)).text, "Error: run 3");
  assert.equal((await client.task(id)).failures, 0);
});

scenario("`finally` waits for the step of a cancelled task", async ({ client, serve }) => {
  const events = [];
  serve({
    async copy(job) {
      const body = async () => {
        await Promise.all([once(job.signal, "abort"), client.cancel(job.id, { graceMs: 0 })]);
        await setImmediate();
        events.push("the step ends");
      };
      await job.step("copy", body).finally(() => events.push("finally"));
    },
  });
  await client.submit("copy", "", { heartbeatTimeoutMs: 3_000 });
  await until(() => events.length === 2);
  assert.deepEqual(events, ["the step ends", "finally"]);
});
