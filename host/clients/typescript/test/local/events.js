// Events are live, are stored once, and are dropped with their step or attempt.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setImmediate } from "node:timers/promises";

import { PermanentError, RetryLater } from "quorate";

import { all, gate, next, range, scenario, turns, waiting, wake } from "./support.js";

/** The values that a reader keeps. */
function transcript(events) {
  const drops = events.filter(({ kind }) => kind === "drop");
  const isKept = ({ kind, offset }) => kind === "data" && !drops.some((it) => it.drops(offset));
  return events.filter(isKept).map((event) => event.json());
}

/** The values that a task has stored, once it has completed. */
async function stored(client, id) {
  await client.result(id);
  return transcript(await all(client.events(id)));
}

scenario("a failed step drops only its own events", async ({ client, serve }) => {
  const seen = gate();
  const dropped = gate();
  let tries = 0;
  async function flaky(job) {
    job.emit(`try ${++tries}`);
    if (tries > 1) return;
    await setImmediate();
    job.emit("more");
    await seen.opened;
    throw new Error("no");
  }
  const talk = (job) =>
    job.all([
      job.step("flaky", () => flaky(job), { retries: 1, backoffMs: 0 }),
      job.step("steady", () => (job.emit("steady"), dropped.opened)),
    ]);
  serve({ talk });
  const id = await client.submit("talk");

  const events = [];
  for await (const event of client.events(id)) {
    if (events.push(event) === 3) seen.open();
    if (event.kind === "drop") dropped.open();
  }

  assert.deepEqual(transcript(events.slice(0, 3)), ["try 1", "steady", "more"]);
  assert.deepEqual(transcript(events), ["steady", "try 2"]);
  assert.deepEqual(await stored(client, id), ["steady", "try 2"]);
  assert.deepEqual([events.at(-1).task, events.at(-1).state], [id, "completed"]);
});

scenario("a step that has timed out emits nothing more", async ({ client, serve }) => {
  async function talk(job) {
    const ended = gate();
    async function slow(signal) {
      job.emit("early");
      await once(signal, "abort");
      await setImmediate();
      ended.open(job.emit("late"));
    }
    await job.step("slow", slow, { timeoutMs: 1 }).catch(() => ended.opened);
    job.emit("gave up");
  }
  serve({ talk });

  const events = await all(client.events(await client.submit("talk")));
  assert.deepEqual(transcript(events), ["gave up"]);
});

scenario("a failed attempt drops its unstored events", async ({ client, serve }) => {
  const seen = gate();
  async function talk(job) {
    job.emit("kept");
    await job.step("store", () => 1);
    job.emit(job.attempt);
    await seen.opened;
    if (job.attempt === 1) throw new Error("no");
  }
  serve({ talk });
  const reader = client.events(await client.submit("talk", "", { backoffMs: 1 }));

  const live = [await next(reader), await next(reader)];
  seen.open();
  assert.deepEqual(transcript(live), ["kept", 1]);
  assert.deepEqual(transcript([...live, ...(await all(reader))]), ["kept", 2]);
});

for (const end of ["failure", "deferral"]) {
  scenario(`a parallel step stores no report of a ${end}`, async ({ client, serve }) => {
    let runs = 0;
    async function talk(job) {
      const reported = gate();
      const isFirst = ++runs === 1;
      job.emit("start");
      const slow = job.step("slow", () => reported.opened.then(() => setImmediate()));
      const defer = job.step("defer", async () => {
        if (!isFirst || end !== "deferral") return;
        await reported.opened;
        throw new RetryLater(1);
      });
      try {
        await Promise.all([slow, defer, job.step("flaky", () => assert.ok(!isFirst))]);
      } catch (error) {
        job.emit("error");
        reported.open();
        if (end === "deferral") await defer;
        throw error;
      }
      job.emit("answer");
    }
    serve({ talk });

    const id = await client.submit("talk", "", { backoffMs: 1 });
    assert.deepEqual(await stored(client, id), ["start", "answer"]);
  });
}

scenario("a replay on another worker emits nothing twice", async ({ client, serve, proxy }) => {
  async function chat(job) {
    job.emit("start");
    await job.step("model", () => job.emit("token"));
    job.emit("approve?");
    await job.waitForSignal("approve");
    job.emit("approved");
    await job.step("tool", () => job.emit("tool"));
    job.emit("done");
  }
  const first = serve({ chat: turns(chat) });
  const session = client.session("chat", "a");
  const id = await session.send();
  const relay = await proxy();
  const reader = relay.client.events(id);

  const before = [await next(reader), await next(reader), await next(reader)];
  await waiting(client, id, "approve");
  assert.deepEqual(await all(session.events({ follow: false })), before);
  await first.stop();
  relay.cut();

  serve({ chat: turns(chat) });
  await session.signal("approve");
  const whole = ["start", "token", "approve?", "approved", "tool", "done"];
  assert.deepEqual(transcript([...before, ...(await all(reader))]), whole);

  // The next turn's replay leaves out only its own events.
  const second = await session.send();
  await wake(client, second, "approve");
  const stop = new AbortController();
  const events = [];
  for await (const event of session.events({ after: before[2].offset, signal: stop.signal })) {
    events.push(event);
    if (event.kind === "end" && event.task === second) stop.abort();
  }
  assert.deepEqual(transcript(events), [...whole.slice(3), ...whole]);
});

scenario("events that exceed one request are split between writes", async ({ client, serve }) => {
  const labels = (name, count) => range(count).map((n) => `${name}${n}`);
  async function talk(job) {
    const emit = (...args) => labels(...args).forEach((it) => job.emit(it.padEnd(65_000)));
    function full(name) {
      emit(name, 16);
      assert.throws(() => emit("excess", 1), PermanentError);
    }
    for (const value of ["x".repeat(65_535), undefined, 1n]) {
      assert.throws(() => job.emit(value), PermanentError);
    }

    emit("a", 2);
    await job.all(["b", "c"].map((name) => job.step(name, () => full(name))));
    emit("d", 18);
    await job.waitForSignal("go");
    emit("e", 18);
  }
  serve({ talk });
  const id = await client.submit("talk", "", { attempts: 1 });
  await wake(client, id, "go");

  const counts = Object.entries({ a: 2, b: 16, c: 16, d: 18, e: 18 });
  const expected = counts.flatMap(([name, count]) => labels(name, count));
  const actual = (await stored(client, id)).map((text) => text.trim());
  assert.deepEqual(actual, expected);
});

scenario("events that the leader lacks are published again", async ({ client, serve, relay }) => {
  let publications = 0;
  // The first publication goes to a leader that is then replaced.
  const { url } = await relay(({ kind, answer }) => {
    if (kind !== "Publish" || publications++ > 0) return false;
    return answer({ Published: { next: 2, stored_outside_steps: 0 } });
  });
  const seen = gate();
  const worker = serve({ talk: (job) => (job.emit("live"), seen.opened) }, { url });
  const reader = client.events(await client.submit("talk"));

  assert.equal((await next(reader)).json(), "live");
  seen.open();
  assert.deepEqual(transcript(await all(reader)), []);
  await worker.stop();
});

scenario("a node that refuses events or sends fails the task", async ({ client, serve, relay }) => {
  const { url } = await relay(({ body, text, refuse }) => {
    const hasEvents = (body.effects ?? body).events?.length > 0;
    return (hasEvents || text.includes("Send")) && refuse("invalid", 400);
  });
  const handlers = {
    outside: (job) => job.emit(1),
    inside: (job) => job.all(range(2).map((n) => job.step(`${n}`, () => job.emit(n)))),
    sender: (job) => job.send("tell", "chat", "a"),
  };
  const worker = serve(handlers, { url, onFailure: "fail" });

  for (const capability of Object.keys(handlers)) {
    const [end] = await all(client.events(await client.submit(capability)));
    assert.equal(end.state, "dead-letter");
    assert.ok(end.error);
  }
  await worker.stop();
});

scenario("progress and output stay during a wait", async ({ client, serve }) => {
  async function* talk(job) {
    yield* range(10).map(String);
    job.progress(0.1);
    job.progress(0.5, "asking");
    await job.waitForSignal("go");
  }
  serve({ talk });
  const id = await client.submit("talk");
  await waiting(client, id, "go");

  assert.deepEqual(await client.progress(id), { done: 0.5, note: "asking" });
  let output = "";
  for await (const { text } of client.follow(id)) {
    output += text;
    if (output.length >= 10) break;
  }
  assert.equal(output, "0123456789");
});
