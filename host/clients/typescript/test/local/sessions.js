// Messages, signals and the lifecycle of a session.
import assert from "node:assert/strict";
import { once } from "node:events";

import { ConflictError, NotFoundError, PermanentError } from "quorate";

import { all, fail, gate, range, scenario, schemaOf } from "./support.js";
import { turns, until, waiting, wake } from "./support.js";

async function append(job, message) {
  job.state.set("log", [...(await job.state.get("log", [])), message]);
  return job.session;
}

scenario("concurrent turns commit their state with no extra request", async (context) => {
  const { client, serve, relay } = context;
  const kinds = new Set();
  const { url } = await relay(({ kind }) => void kinds.add(kind));
  const sessions = range(8).map((n) => client.session("log", `ü/${n} ?`));
  const ids = [];
  for (const n of range(5)) ids.push(...(await Promise.all(sessions.map((it) => it.send(n)))));

  const worker = serve({ log: turns(append) }, { url, concurrency: 8 });
  for (const id of ids) await client.result(id);
  await worker.stop();

  assert.equal((await client.result(ids[0])).text, "ü/0 ?");
  for (const session of sessions) assert.deepEqual(await session.state(), { log: range(5) });
  assert.ok(kinds.has("Finish"));
  assert.deepEqual(["ReadState", "ReadJournal", "Write", "Publish"].filter((it) => kinds.has(it)), []);
});

scenario("a session is listed, configured and deleted", async ({ client, serve, settings }) => {
  const { namespace } = settings;
  serve({ log: turns(append) });
  const session = client.session("log", "a", { idleExpiryMs: 3_600_000 });
  assert.deepEqual(await session.state(), {});
  assert.equal(await session.state("log", 7), 7);
  await assert.rejects(session.info(), NotFoundError);

  const id = await session.send("1", { key: "once" });
  assert.equal(await session.send("1", { key: "once" }), id);
  await client.request("POST", "/v1/sessions/log/a/turns", { input: "hi" }, { namespace });
  await client.result(await session.send({ a: 1 }));
  assert.deepEqual(await session.state("log"), ["1", "hi", { a: 1 }]);
  assert.equal((await session.info()).idle_ms, 3_600_000);

  await session.configure({ idleExpiryMs: 0, eventRetentionMs: 600_000 });
  const late = await session.send("late", { delayMs: 3_600_000 });
  await client.session("other", "b").send();
  const [info, ...others] = await all(client.sessions({ capability: "log" }));
  assert.deepEqual([info.idle_ms, info.events_ms, others], [undefined, 600_000, []]);

  await assert.rejects(session.delete(), ConflictError);
  await session.delete({ force: true });
  await assert.rejects(client.task(late), NotFoundError);
  assert.deepEqual(await session.state(), {});
  await assert.rejects(all(session.events({ after: info.offset })), { status: 410 });

  assert.throws(() => client.session("log"), { kind: "invalid" });
  assert.throws(() => client.session("log", "a", { idle: 1 }), { kind: "invalid" });
  await assert.rejects(session.send("", { delay: 1 }), { kind: "invalid" });
});

scenario("a bad message fails only its own turn", async ({ client, serve }) => {
  const schema = schemaOf({ text: (text) => text.trim() });
  serve({ log: turns(append, { schema }) });
  const session = client.session("log", "a");
  const bad = [
    await session.send({ text: 1 }),
    await session.send("{", { fields: { content_type: "application/json" } }),
    await client.submit("log", { text: "no turn" }),
  ];
  await client.result(await session.send({ text: " hi " }));

  for (const id of bad) {
    const { state, attempts } = await client.wait(id);
    assert.deepEqual([state, attempts], ["dead-letter", 1]);
  }
  assert.deepEqual(await session.state("log"), [{ text: "hi" }]);
});

scenario("a repeated approval does not reach the next turn", async ({ client, serve }) => {
  const mayAsk = gate();
  async function chat(job, message) {
    if (message === 2) await mayAsk.opened;
    return job.waitForSignal("approve");
  }
  serve({ chat: turns(chat) });
  const session = client.session("chat", "a");
  const first = await session.send(1);
  const second = await session.send(2);

  await waiting(client, first, "approve");
  assert.equal(await session.signal("approve", "yes"), first);
  assert.equal((await client.result(first)).text, "yes");
  await assert.rejects(session.signal("approve", "yes"), ConflictError);

  mayAsk.open();
  await waiting(client, second, "approve");
  await assert.rejects(session.signal("approve", "yes", { turn: first }), ConflictError);
  await session.signal("approve", "no", { turn: second });
  assert.equal((await client.result(second)).text, "no");
});

scenario("a task's sends happen once, in order, also after a 429", async (context) => {
  const { client, serve, relay } = context;
  let refusals = 2;
  const { url } = await relay(
    ({ text, refuse }) => text.includes("Send") && refusals-- > 0 && refuse("busy", 429),
  );
  const large = "x".repeat(100_000);
  async function sender(job) {
    assert.equal(await job.send("first", "log", "a", large), undefined);
    await Promise.all(range(3).map((n) => job.send(`next/${n}`, "log", "a", n)));
    await job.waitForSignal("go");
    void job.send("unawaited", "log", "a", "last");
  }
  const worker = serve({ sender, log: turns(append) }, { url });
  const id = await client.submit("sender", "", { attempts: 1 });
  await wake(client, id, "go");
  await client.result(id);

  const session = client.session("log", "a");
  await client.result(await session.send("end"));
  await worker.stop();
  assert.deepEqual(await session.state("log"), [large, 0, 1, 2, "last", "end"]);
});

scenario("a delayed send does not block its session", async ({ client, serve }) => {
  async function log(job, message) {
    await append(job, message);
    if (message !== "start") return;
    await job.send("tomorrow", "log", job.session, "tomorrow", { delayMs: 86_400_000 });
    await job.send("soon", "log", job.session, "soon", { delayMs: 50 });
  }
  serve({ log: turns(log) });
  const session = client.session("log", "a");
  await session.send("start");

  await until(async () => (await session.info()).ended_turns === 2);
  assert.deepEqual(await session.state("log"), ["start", "soon"]);
  assert.equal((await session.info()).open_turns, 1);
});

scenario("the next turn cancels a cancelled turn's handler", async ({ client, serve, relay }) => {
  // Without renewals, only the next lease can reveal the cancellation.
  const { url } = await relay(({ kind }) => kind === "Renew");
  const started = gate();
  async function chat(job, message) {
    if (message === 2) return (await started.opened).aborted;
    job.state.set("stale", true);
    started.open(job.signal);
    await once(job.signal, "abort");
  }
  const worker = serve({ chat: turns(chat) }, { url, concurrency: 2 });
  const session = client.session("chat", "a");
  const first = await session.send(1);
  const second = await session.send(2);

  await started.opened;
  await client.cancel(first, { graceMs: 0 });
  assert.equal((await client.result(second)).json(), true);
  await worker.stop();
  assert.deepEqual(await session.state(), {});
});

scenario("a turn cannot await a later turn of its session", async ({ client, serve }) => {
  async function ask(_job, name) {
    if (!name) return "answered";
    const result = client.result(await client.session("ask", name).send());
    return result.catch((error) => (error instanceof PermanentError ? "refused" : fail(error)));
  }
  serve({ ask: turns(ask) }, { concurrency: 2 });
  const session = client.session("ask", "a");

  assert.equal((await client.result(await session.send("a"))).text, "refused");
  assert.equal((await client.result(await session.send("b"))).text, "answered");
});

scenario("a name with dots never reaches another session or key", async ({ client }) => {
  const names = [".", "..", "//.", "a/..", "%2e", "%2F.", "\\.."];
  for (const name of names) await client.session("chat", name).send("hello");

  for (const name of [".", ".."]) {
    await client.put(name, "kept");
    const other = client.session("chat", `/${name}`);
    await assert.rejects(other.send("hello"), { kind: "invalid" });
    await assert.rejects(other.delete({ force: true }), { kind: "invalid" });
    await assert.rejects(client.delete(`/${name}`), { kind: "invalid" });
    assert.equal((await client.get(name)).text, "kept");
  }
  for (const name of names) assert.equal((await client.session("chat", name).info()).name, name);
});
