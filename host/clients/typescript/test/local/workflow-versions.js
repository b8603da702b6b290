// A deploy neither skips a wait nor repeats or loses an event.
import assert from "node:assert/strict";

import { buffered, cluster, patient, paused, range, scenario, shown, turns } from "./support.js";
import { until, waiting, wake } from "./support.js";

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

for (const onFailure of ["fail", "pause"]) {
  scenario(`with "${onFailure}", a deploy does not pay a denied refund`, async (context) => {
    const { client, serve, settings } = context;
    const id = await deniedRefund(context, { onFailure, version: "v1" });
    const payments = [];
    const changed = serve({ chat: turns(refunds(payments, 100)) }, { onFailure, version: "v2" });
    const { error } = await paused(client, id);
    assert.match(error, /would begin "pay" without asking for the signal "approval"/);
    await changed.stop();

    const check = (limit) =>
      cluster.worker(settings).session("chat", refunds(payments, limit)).checkReplay(patient);
    assert.match((await check(100))[0].reason, /before it asks for the recorded "approval"/);
    assert.deepEqual(await check(10), []);

    serve({ chat: turns(refunds(payments, 10)) }, { onFailure, version: "v1" });
    assert.deepEqual([(await client.result(id, patient)).text, payments], ["denied", []]);
  });
}

scenario("below level 27, a skipped signal defers and a save fails", async (context) => {
  const { client, serve, proxy } = context;
  const id = await deniedRefund(context, {});
  const { url } = await proxy(async (request, response, body) => {
    if (!request.url.includes("/exchange") || JSON.parse(body).max_leases === 0) return false;
    delete request.headers["quorate-push-ms"];
    const work = JSON.parse((await buffered(request, body)).text);
    for (const grant of work.leases ?? []) delete grant.feature_level;
    const headers = { "content-type": "application/json", "quorate-trace": "0".repeat(32) };
    response.writeHead(200, headers).end(JSON.stringify(work));
    return true;
  });
  const payments = [];
  const save = (job) => job.state.save().catch(({ kind }) => kind);
  const worker = serve({ chat: turns(refunds(payments, 100)), save: turns(save) }, { url });

  const task = await until(async () => {
    const current = await client.task(id);
    return current.state === "retrying" && current;
  });
  assert.deepEqual([task.run?.paused, task.failures, payments], [undefined, 0, []]);
  assert.match(JSON.stringify(await client.why(id)), /without asking for the signal/);

  const saving = await client.session("save", "a").send();
  assert.equal((await client.result(saving, patient)).text, "unsupported");
  await worker.stop();
});

scenario("a skipped sleep pauses only with the option", async ({ client, serve, skipTime }) => {
  const slept = new Set();
  async function order(job) {
    if (!slept.has(job.id)) await (slept.add(job.id), job.sleep("cool-off", "1h"));
  }
  serve({ strict: [order, { strict: true }], pausing: [order, { onFailure: "pause" }] });
  const strict = await client.submit("strict");
  const pausing = await client.submit("pausing");
  await skipTime("1h");
  assert.equal((await client.wait(strict, patient)).state, "completed");
  const { error } = await paused(client, pausing);
  assert.match(error, /would end without asking for the sleep "cool-off"/);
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
    const expected = `emits ${count} events? outside steps after "plan", but the run has stored 2`;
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

scenario("without versions, `checkReplay` counts events", async ({ client, serve, settings }) => {
  serve({ talk: talk([]) });
  const id = await client.submit("talk");
  await waiting(client, id, "first");
  assert.deepEqual((await client.journal(id)).map(({ name }) => name), ["plan", "first"]);

  const changed = cluster.worker(settings).task("talk", talk(["a"]));
  const [{ reason }] = await changed.checkReplay(patient);
  assert.match(reason, /it emits 1 event outside steps, but the run has stored 0/);
});

scenario("the notes of many events are split", async ({ client, serve }) => {
  const numbers = range(600);
  const old = serve({ talk: talk(numbers) }, { version: "v1" });
  const id = await client.submit("talk");
  await waiting(client, id, "first");
  await old.stop();

  const notes = (await client.journal(id)).filter(({ name }) => name.startsWith("$events/"));
  assert.deepEqual(notes.map(({ name }) => name), ["$events/0", "$events/500"]);
  // The other clients compute the same: the SHA-256 of "0", after the journal's first entry.
  const { version, events } = JSON.parse(notes[0].value.text);
  assert.deepEqual([version, events[0]], ["v1", [1, "5feceb66"]]);

  serve({ talk: talk(["new", ...numbers]) }, { version: "v2" });
  for (const name of ["first", "second"]) await client.signal(id, name);
  assert.deepEqual(await shown(client, id), [...numbers, "new", "first", "second"]);
});
