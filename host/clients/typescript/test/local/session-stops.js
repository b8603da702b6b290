// Stop aborts a turn's interruptible steps, lets the others finish, and keeps what was emitted.
import assert from "node:assert/strict";
import { once } from "node:events";

import { CancelledError, NotFoundError } from "quorate";

import { fail, gate, patient, paused, range, scenario, shown, turns } from "./support.js";
import { fewRetries, until, waiting, wake } from "./support.js";

const pausing = { onFailure: "pause", concurrency: 32 };
const interruptible = { interruptible: true };
const WORDS = ["Your ", "refund ", "of ", "50 ", "is ", "on ", "its ", "way"];

/** A model that streams the words, calls `onStreamed`, and then stalls until it is aborted. */
function stalling(job, words, onStreamed) {
  return async (signal) => {
    for (const word of words) job.emit(word);
    signal.addEventListener("abort", () => job.emit("too late"));
    onStreamed();
    await once(signal, "abort");
    return "too late";
  };
}

function cancelled(error) {
  assert.ok(error instanceof CancelledError, error);
  return error;
}

scenario("a stopped handler returns what its step had emitted", async ({ client, serve }) => {
  const streamed = gate();
  const payments = [];
  async function chat(job) {
    job.state.set("paid", await job.step("pay", () => payments.push(job.key("pay"))));
    await job.state.save();
    try {
      return await job.step("model", stalling(job, WORDS, streamed.open), interruptible);
    } catch (error) {
      return cancelled(error).events.join("");
    }
  }
  serve({ chat: turns(chat) }, { ...pausing, version: "0123abc" });
  const session = client.session("chat", "customer-42");
  const id = await session.send("refund");
  await streamed.opened;

  assert.equal(await session.stop(), id);
  assert.equal((await client.result(id, patient)).text, WORDS.join(""));
  assert.deepEqual((await client.task(id)).run.cancel, { stop: true, outcome: "completed" });
  assert.deepEqual([await session.state(), payments.length], [{ paid: 1 }, 1]);
  assert.deepEqual(await shown(client, id), WORDS);
});

scenario("Stop keeps the message, the words and the tool call", async ({ client, serve }) => {
  const streamed = gate();
  let refunds = 0;
  async function chat(job, message) {
    const history = await job.state.get("history", []);
    async function remember(line) {
      history.push(line);
      job.state.set("history", history);
      await job.state.save();
    }

    await remember(message);
    if (history.includes("refunded")) return "already done";
    await remember(await job.step("refund", () => (refunds++, "refunded")));
    try {
      await job.step("model", stalling(job, WORDS, streamed.open), interruptible);
    } catch (error) {
      await remember(cancelled(error).events.join(""));
      throw error;
    }
  }
  serve({ chat: turns(chat) }, pausing);
  const session = client.session("chat", "a");
  const id = await session.send("refund");
  await streamed.opened;
  await session.stop({ turn: id });

  await client.wait(id, patient);
  const { state, run } = await client.task(id);
  assert.deepEqual([state, run.cancel], ["cancelled", { stop: true, outcome: "compensated" }]);
  assert.deepEqual(await shown(client, id), WORDS);
  assert.equal((await client.result(await session.send("again"), patient)).text, "already done");
  assert.deepEqual(await session.state("history"), ["refund", "refunded", WORDS.join(""), "again"]);
  assert.equal(refunds, 1);
});

scenario("Stop aborts the model at once, and waits for a payment", async ({ client, serve }) => {
  const streamed = gate();
  const bank = gate();
  const effects = [];
  async function chat(job) {
    const paid = job.step("pay", () => bank.opened.then(() => effects.push("paid")));
    const model = job.step("model", stalling(job, ["One "], streamed.open), interruptible);
    const { events, inDoubt } = await job.all([paid, model]).catch(cancelled);
    effects.push("interrupted");
    return { events, inDoubt, paid: await paid };
  }
  serve({ chat: turns(chat) }, pausing);
  const session = client.session("chat", "a");
  const id = await session.send();
  await streamed.opened;
  await session.stop();

  await until(async () => (await client.journal(id)).some(({ name }) => name === "$aborted/model"));
  assert.deepEqual([(await session.info()).status, effects], ["stopping", []]);
  bank.open();
  const expected = { events: ["One "], inDoubt: ["model"], paid: 1 };
  assert.deepEqual((await client.result(id, patient)).json(), expected);
  assert.deepEqual(effects, ["paid", "interrupted"]);
});

scenario("every replay gets the same events and steps in doubt", async ({ client, serve }) => {
  const streamed = gate();
  // Together they exceed the limit of an inline value.
  const long = ["x".repeat(40_000), "y".repeat(40_000)];
  const seen = [];
  async function order(job) {
    const flaky = { retries: 1, backoffMs: 3_600_000 };
    const steps = [
      job.step("b", stalling(job, ["b"], streamed.open), interruptible),
      job.step("a", stalling(job, long, streamed.open), interruptible),
      job.step("flaky", () => fail(new Error("down")), flaky),
    ];
    const { events, inDoubt } = await job.all(steps).catch(cancelled);
    seen.push({ events, inDoubt });
    await job.waitForSignal("confirm");
    // A compensation is not interrupted again.
    return job.step("undo", (signal) => signal.aborted, interruptible);
  }
  serve({ order });
  const id = await client.submit("order");
  await streamed.opened;
  await client.cancel(id, { graceMs: 3_600_000 });
  await wake(client, id, "confirm");

  assert.equal((await client.result(id, patient)).json(), false);
  const expected = { events: ["b", ...long], inDoubt: ["a", "b", "flaky"] };
  assert.deepEqual(seen, [expected, expected]);
  assert.deepEqual(await shown(client, id), ["b", ...long]);
});

scenario("a step whose worker has died is in doubt", async ({ client, serve }) => {
  const started = gate();
  async function order(job) {
    await job.step("reserve", () => 1);
    const charge = job.step("charge", () => (started.open(), once(job.signal, "abort")));
    return (await charge.catch(cancelled)).inDoubt;
  }
  const dying = serve({ order }, pausing);
  const id = await client.submit("order");
  await started.opened;
  await dying.stop();
  await client.cancel(id, { graceMs: 3_600_000 });

  serve({ order }, pausing);
  assert.deepEqual((await client.result(id, patient)).json(), ["charge"]);
});

scenario("a cancel that ends a run at once aborts an interruptible step too", async ({ client, serve }) => {
  const aborted = gate();
  async function model(job, signal) {
    signal.addEventListener("abort", aborted.open);
    await client.cancel(job.id, { graceMs: 0 });
    await new Promise(() => {});
  }
  serve({ ask: (job) => job.step("model", (signal) => model(job, signal), interruptible) });
  const id = await client.submit("ask");
  await aborted.opened;
  assert.equal((await client.task(id)).state, "cancelled");
});

scenario("one poll serves all turns, and may fail", async ({ client, serve, relay }) => {
  const polls = [];
  const { url } = await relay(
    ({ kind, body, refuse }) => kind === "Cancelling" && polls.push(body) === 1 && refuse("forbidden", 403),
  );
  const chat = (job) => job.step("model", (signal) => once(signal, "abort"), interruptible);
  const worker = serve({ chat: turns(chat) }, { ...pausing, url });
  const sessions = range(5).map((n) => client.session("chat", `${n}`));
  const ids = await Promise.all(sessions.map((session) => session.send()));
  await until(() => polls.some((poll) => poll.length === ids.length));

  await Promise.all(sessions.map((session) => session.stop()));
  for (const id of ids) {
    const { state, attempts } = await client.wait(id, patient);
    assert.deepEqual([state, attempts], ["cancelled", 1]);
  }
  await worker.stop();
});

/** Remembers each message, and waits for `go` before it answers. */
function remembering(effects) {
  return async (job, message) => {
    job.state.set("messages", [...(await job.state.get("messages", [])), message]);
    await job.state.save();
    const model = () => (message === "bad" ? fail(new Error("no")) : effects.push(message));
    await job.step("model", model);
    await job.waitForSignal("go");
  };
}

scenario("a turn that is stopped before it starts keeps its message", async ({ client, serve }) => {
  const effects = [];
  const handlers = { chat: turns(remembering(effects)) };
  serve(handlers, pausing);
  await until(async () => (await client.agents()).length === 1);
  await client.pauseQueue("default");

  const session = client.session("chat", "a");
  const id = await session.send("hello");
  assert.equal(await session.stop(), id);
  await client.resumeQueue("default");
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.deepEqual([await session.state("messages"), effects], [["hello"], []]);
});

scenario("a stop for an ended turn never stops the next one", async ({ client, serve }) => {
  serve({ chat: turns(remembering([])) }, pausing);
  const session = client.session("chat", "a");
  await assert.rejects(session.stop(), NotFoundError);
  const first = await session.send(1);
  const second = await session.send(2);
  const third = await session.send(3);
  await wake(client, first, "go");
  await waiting(client, second, "go");

  assert.equal(await session.stop({ turn: first }), undefined);
  await assert.rejects(session.stop(first), /`options` must be an object/);
  assert.equal(await session.stop({ turn: third }), third);
  await session.signal("go");
  assert.equal((await client.wait(second, patient)).state, "completed");
  assert.equal((await client.wait(third, patient)).state, "cancelled");
  assert.equal(await session.stop(), undefined);
});

scenario("a failing message blocks only its session, until Stop", async (context) => {
  const { client, serve, skipTime } = context;
  const effects = [];
  serve({ chat: turns(remembering(effects)) }, pausing);
  const session = client.session("chat", "a");
  const bad = await session.send("bad", fewRetries);
  const next = await session.send("next");
  await skipTime("1h");
  await paused(client, bad);

  await waiting(client, await client.session("chat", "b").send("other"), "go");
  assert.deepEqual(effects, ["other"]);

  assert.equal(await session.stop(), bad);
  assert.equal((await client.wait(bad, patient)).state, "cancelled");
  await wake(client, next, "go");
  await client.result(next, patient);
  assert.deepEqual([await session.state("messages"), effects], [["bad", "next"], ["other", "next"]]);
});

scenario("Stop ends a paused turn that cannot replay, with its saves", async ({ client, serve }) => {
  let step = "model";
  async function chat(job, message) {
    job.state.set("message", message);
    await job.state.save();
    await job.step(step, () => 1);
    await job.waitForSignal("go");
  }
  serve({ chat: turns(chat) }, pausing);
  const session = client.session("chat", "a");
  const id = await session.send("hello");
  await waiting(client, id, "go");
  step = "renamed";
  await session.signal("go");
  await paused(client, id);

  await session.stop();
  assert.equal((await client.wait(id, patient)).state, "cancelled");
  assert.deepEqual(await session.state(), { message: "hello" });
});
