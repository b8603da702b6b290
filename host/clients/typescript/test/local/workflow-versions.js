// A deploy neither skips a wait nor repeats or loses an event.
import assert from "node:assert/strict";

import { cluster, patient, paused, range, scenario, shown, turns } from "./support.js";
import { waiting, wake } from "./support.js";

/** Asks for approval above `limit`. */
function refunds(payments, limit) {
  return async (job, amount) => {
    if (amount > limit && !(await job.waitForSignal("approval")).json()) return "denied";
    await job.step("pay", () => payments.push(amount));
    return "paid";
  };
}

/** Leaves a turn whose refund of 50 is denied, and no worker. */
async function deniedRefund({ client, serve }, options) {
  const worker = serve({ chat: turns(refunds([], 10)) }, options);
  const session = client.session("chat", "a");
  const id = await session.send(50);
  await waiting(client, id, "approval");
  await worker.stop();
  await session.signal("approval", false);
  return id;
}

scenario("a deploy does not pay a denied refund, and a rollback resumes it", async (context) => {
  const { client, serve, settings } = context;
  const id = await deniedRefund(context, { version: "v1" });
  const payments = [];
  const changed = serve({ chat: turns(refunds(payments, 100)) }, { version: "v2" });
  const { error } = await paused(client, id);
  assert.match(error, /`pay` without asking for the recorded `approval`/);
  await changed.stop();

  const check = (limit) =>
    cluster.worker(settings).session("chat", refunds(payments, limit)).checkReplay(patient);
  assert.match((await check(100))[0].reason, /before it asks for the recorded `approval`/);
  assert.deepEqual(await check(10), []);

  serve({ chat: turns(refunds(payments, 10)) }, { version: "v1" });
  assert.deepEqual([(await client.result(id, patient)).text, payments], ["denied", []]);
});

scenario('with "fail", a denied refund is a dead letter', async (context) => {
  const { client, serve } = context;
  const id = await deniedRefund(context, { onFailure: "fail" });
  const payments = [];
  serve({ chat: turns(refunds(payments, 100)) }, { onFailure: "fail" });
  assert.deepEqual([(await client.wait(id, patient)).state, payments], ["dead-letter", []]);
});

scenario("a handler cannot end without its sleep", async ({ client, serve, skipTime }) => {
  serve({ order: (job) => job.attempt > 1 || job.sleep("cool-off", "1h") });
  const id = await client.submit("order");
  await skipTime("1h");
  const { error } = await paused(client, id);
  assert.match(error, /ended without asking for the recorded `cool-off`/);
});

scenario("lost races and timeouts are no skipped waits", async ({ client, serve }) => {
  async function order(job) {
    await job.first([job.waitForSignal("never"), job.sleep("late", 1)]);
    await Promise.race([job.waitForSignal("go"), job.sleep("too late", "1h")]);
    await job.waitForSignal("optional", { timeoutMs: 1 });
    return job.step("ship", () => "shipped");
  }
  serve({ order }, { onFailure: "pause" });
  const id = await client.submit("order");
  await wake(client, id, "go");
  assert.equal((await client.result(id, patient)).text, "shipped");
});

/** Emits `before`, waits twice, and emits one event after each wait. */
function talk(before) {
  return async (job) => {
    await job.step("plan", () => 1);
    for (const event of before) job.emit(event);
    for (const name of ["first", "second"]) {
      await job.waitForSignal(name);
      job.emit(name);
    }
  };
}

// What the new version emits in place of `a` and `b`, and what readers get of both versions.
const DEPLOYS = {
  adds: { emits: ["a", "new", "b"], kept: ["a", "b", "new"], count: 3 },
  removes: { emits: ["b"], kept: ["a", "b"], count: 1 },
  rewords: { emits: ["a", "B"], kept: ["a", "b"] },
};

for (const [title, { emits, kept, count }] of Object.entries(DEPLOYS)) {
  scenario(`a deploy that ${title} an event shows each once`, async (context) => {
    const { client, serve, settings } = context;
    const check = (before) =>
      cluster.worker(settings).task("talk", talk(before)).checkReplay(patient);
    const old = serve({ talk: talk(["a", "b"]) }, { version: "v1" });
    const id = await client.submit("talk");
    await waiting(client, id, "first");
    await old.stop();

    const reasons = (await check(emits)).map(({ reason }) => reason);
    const expected = `emits ${count} .*stored 2`;
    assert.equal(reasons.length, count ? 1 : 0);
    if (count) assert.match(reasons[0], RegExp(expected));
    assert.deepEqual(await check(["a", "b"]), []);

    const changed = serve({ talk: talk(emits) }, { version: "v2" });
    await client.signal(id, "first");
    await waiting(client, id, "second");
    await changed.stop();
    assert.deepEqual(await check(emits), []);

    serve({ talk: talk(emits) });
    await client.signal(id, "second");
    assert.deepEqual(await shown(client, id), [...kept, "first", "second"]);
  });
}

scenario("an event added before a save repeats none after it", async ({ client, serve }) => {
  const chat = (before) =>
    turns(async (job) => {
      for (const event of before) job.emit(event);
      job.state.set("asked", true);
      await job.state.save();
      for (const event of ["question", "hint"]) job.emit(event);
      await job.waitForSignal("go");
    });
  const old = serve({ chat: chat([]) }, { version: "v1" });
  const id = await client.session("chat", "a").send();
  await waiting(client, id, "go");
  await old.stop();

  serve({ chat: chat(["new", "newer"]) }, { version: "v2" });
  await client.signal(id, "go");
  assert.deepEqual(await shown(client, id), ["question", "hint", "new", "newer"]);
});

scenario("without notes, `checkReplay` counts events", async ({ client, serve, settings }) => {
  serve({ talk: talk([]) });
  const id = await client.submit("talk");
  await waiting(client, id, "first");
  assert.deepEqual((await client.journal(id)).map(({ name }) => name), ["plan", "first"]);

  const changed = cluster.worker(settings).task("talk", talk(["a"]));
  const [{ reason }] = await changed.checkReplay(patient);
  assert.match(reason, /it emits 1 .*stored 0/);
});

scenario("the notes of many events are split", async ({ client, serve }) => {
  const numbers = range(600);
  const old = serve({ talk: talk(numbers) }, { version: "v1" });
  const id = await client.submit("talk");
  await waiting(client, id, "first");
  await old.stop();

  const notes = (await client.journal(id)).filter(({ name }) => name.startsWith("$events/"));
  assert.deepEqual(notes.map(({ name }) => name), ["$events/0", "$events/400"]);
  // The other clients compute the same: the SHA-256 of "0", after the journal's first entry.
  const { version, events } = JSON.parse(notes[0].value.text);
  assert.deepEqual([version, events[0]], ["v1", [1, "5feceb66"]]);

  serve({ talk: talk(["new", ...numbers]) }, { version: "v2" });
  for (const name of ["first", "second"]) await client.signal(id, name);
  assert.deepEqual(await shown(client, id), [...numbers, "new", "first", "second"]);
});
