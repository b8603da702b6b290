// Appends to the lists in a session's state, and reads of their last items.
import assert from "node:assert/strict";

import { PermanentError } from "quorate";

import { cluster, fail, gate, patient, paused, range } from "./support.js";
import { scenario, turns, waiting, wake } from "./support.js";

/** A handler whose message is the index of the function to run. */
const script = (...bodies) => turns((job, index) => bodies[index](job));

/** Runs one turn, in which a failed assertion is not retried. */
async function run(client, session, index) {
  return client.result(await session.send(index, { attempts: 1 }), patient);
}

const kilobyte = (number) => `${number}`.padEnd(1_000);
const appendAll = ({ state }, key, items) => items.forEach((item) => state.append(key, item));
const NO_LIST = { name: "PermanentError", message: /is not a list/ };

scenario("a turn sees its appends, which fold into its other changes", async (context) => {
  const { client, serve } = context;
  async function first({ state, step }) {
    const item = { n: 1 };
    state.append("log", item);
    item.n = 2;
    state.append("log", [null]);
    state.append("__proto__", "ü\ud800");
    for (const key of ["set", "deleted", "replaced"]) state.set(key, ["old"]);

    assert.deepEqual(await state.get("log"), [{ n: 1 }, [null]]);
    assert.deepEqual(await state.keys(), ["__proto__", "deleted", "log", "replaced", "set"]);
    await step("write", () => assert.throws(() => state.append("log", 1), /changes the state/));
    assert.throws(() => state.append("", 1), PermanentError);
    for (const value of [undefined, Symbol("s"), new WeakMap()]) {
      assert.throws(() => state.append("bad", value), PermanentError);
    }
  }
  async function second({ state }) {
    state.append("log", 3);
    state.set("set", ["new"]);
    state.append("set", 1);
    state.set("empty", []);
    state.append("empty", 1);
    state.delete("deleted");
    state.append("deleted", 1);
    state.append("replaced", 1);
    state.set("replaced", "[]");
    assert.throws(() => state.append("replaced", 2), NO_LIST);

    const keys = await state.keys();
    return Promise.all(keys.map(async (key) => [key, await state.get(key)]));
  }
  serve({ a: script(first, second) });
  const session = client.session("a", "a");

  await run(client, session, 0);
  const seen = Object.fromEntries((await run(client, session, 1)).json());
  assert.deepEqual(await session.state(), seen);
  assert.deepEqual(seen, {
    ["__proto__"]: ["ü\ud800"],
    log: [{ n: 1 }, [null], 3],
    set: ["new", 1],
    empty: [1],
    deleted: [1],
    replaced: "[]",
  });
});

scenario("a turn on a 1 MB history sends and receives under 10 KB", async (context) => {
  const { client, serve, proxy } = context;
  const bodies = [];
  const reads = [];
  const frames = {
    onRequest: ({ text }) => void bodies.push(Buffer.from(text, "latin1")),
    onFrame: (frame, bytes) => void (frame.a?.[1].Ok?.State && reads.push(bytes)),
  };
  function onUpload({ method }, _response, body) {
    assert.equal(method, "PUT");
    bodies.push(body);
  }
  const { url } = await proxy(onUpload, { frames });
  const history = range(1_000).map(kilobyte);
  async function chat({ state }) {
    state.append("history", kilobyte(1_000));
    await state.save();
    await state.get("history", [], { last: 3 });
    return (await state.get("history", [], { last: 3 })).map(Number);
  }
  const worker = serve({ a: script((job) => job.state.set("history", history), chat) }, { url });
  const session = client.session("a", "a");
  const sent = () => Buffer.concat(bodies.splice(0));

  await run(client, session, 0);
  const whole = sent();
  assert.ok(whole.length > 1_000_000);

  assert.deepEqual((await run(client, session, 1)).json(), [998, 999, 1_000]);
  await worker.stop();
  const { length } = sent();
  assert.ok(length > 1_000 && length < 10_000, `sent ${length} bytes`);
  // The first read finds that the list has no types.
  assert.equal(reads.length, 2);
  assert.ok(Buffer.concat(reads).length < 10_000);
  assert.deepEqual(await session.state("history"), range(1_001).map(kilobyte));
});

scenario("saving after each of 100 items of 8 kB sends about 1 MB", async (context) => {
  const { client, serve, proxy } = context;
  let sent = 0;
  const { url } = await proxy((_request, _response, body) => {
    sent += body.length;
    return false;
  });
  const items = range(100).map((number) => `${number}`.padEnd(8_000));
  async function append({ state }) {
    for (const item of items) {
      state.append("log", item);
      await state.save();
    }
  }
  async function setAndAppend(job) {
    job.state.set("log", []);
    await append(job);
  }
  serve({ a: script(append, setAndAppend) }, { url });
  const session = client.session("a", "a");

  for (const index of [0, 1]) {
    sent = 0;
    await run(client, session, index);
    assert.ok(sent > 800_000 && sent < 1_200_000, `sent ${sent} bytes`);
    assert.deepEqual(await session.state("log"), items);
  }
});

scenario("many appends in one turn become a blob", async ({ client, serve }) => {
  // Copying the list for each item would take many minutes.
  const items = range(200_000).map((number) => `${number}`.padEnd(40));
  function many(job) {
    job.state.set("folded", []);
    for (const key of ["log", "folded"]) appendAll(job, key, items);
  }
  serve({ a: script((job) => job.state.append("log", "first"), many) });
  const session = client.session("a", "a");

  await run(client, session, 0);
  await run(client, session, 1);
  assert.deepEqual(await session.state(), { log: ["first", ...items], folded: items });
});

scenario("an item is stored once across saves, replays and retries", async (context) => {
  const { client, serve } = context;
  let isBroken = true;
  async function chat(job) {
    for (const stage of ["asked", "paid"]) {
      job.state.append("log", stage);
      await job.state.save();
      await job.step(stage, () => 1);
    }
    await job.waitForSignal("go");

    job.state.append("log", "woken");
    const saved = job.state.save();
    job.state.append("log", "unsaved");
    await saved;
    return isBroken ? fail(new PermanentError("no")) : job.state.get("log");
  }
  serve({ a: script((job) => job.state.append("log", "old"), chat) });
  const session = client.session("a", "a");
  await run(client, session, 0);

  const id = await session.send(1);
  await wake(client, id, "go");
  assert.equal((await client.wait(id, patient)).state, "dead-letter");
  const saved = ["old", "asked", "paid", "woken"];
  assert.deepEqual(await session.state("log"), saved);

  isBroken = false;
  await client.retry(id);
  assert.deepEqual((await client.result(id, patient)).json(), [...saved, "unsaved"]);
  assert.deepEqual(await session.state("log"), [...saved, "unsaved"]);
});

scenario("an append to another value fails or pauses only its turn", async (context) => {
  const { client, serve } = context;
  const names = range(8).map(String);
  const isBad = (name) => name % 2 === 1;
  const everyone = gate();
  let started = 0;
  async function add(job) {
    if (++started === names.length) everyone.open();
    await everyone.opened;
    job.state.append("log", 1);
  }
  const setUp = (job) => job.state.set("log", isBad(job.session) ? "text" : [0]);
  const save = (job) => (job.state.append("log", 1), job.state.save());
  const handler = script(setUp, add, save);
  const [body] = handler.session;
  const handlers = { a: turns(body, { onFailure: "fail" }), pausing: handler };
  const worker = serve(handlers, { concurrency: names.length });

  const sessions = names.map((name) => client.session("a", name));
  await Promise.all(sessions.map((session) => run(client, session, 0)));
  const ids = await Promise.all(sessions.map((session) => session.send(1)));
  for (const [index, id] of ids.entries()) {
    const { state, attempts, error } = await client.wait(id, patient);
    assert.deepEqual([state, attempts], [isBad(index) ? "dead-letter" : "completed", 1]);
    if (isBad(index)) assert.match(error, /`log` is not a list/);
    assert.deepEqual(await sessions[index].state("log"), isBad(index) ? "text" : [0, 1]);
  }

  const saving = await client.wait(await sessions[1].send(2), patient);
  assert.match(saving.error, /cannot save the state.*`log` is not a list/);

  const pausing = client.session("pausing", "1");
  await run(client, pausing, 0);
  const task = await paused(client, await pausing.send(1));
  assert.match(JSON.stringify(task), /`log` is not a list/);
  await worker.stop();
});

for (const [size, padding] of [
  ["small", ""],
  ["large", "x".repeat(100_000)],
]) {
  scenario(`the last items of a ${size} state are the same in a replay`, async (context) => {
    const { client, serve, settings } = context;
    function setUp(job) {
      appendAll(job, "log", [padding, 1, 2, 3]);
      job.state.set("text", padding);
    }
    const schema = { "~standard": { validate: (items) => ({ value: items.join("+") }) } };
    const seen = [];
    async function read(job) {
      const last = (key, last) => job.state.get(key, "none", { last }).catch(String);
      const results = [await last("log", 2), await last("log", 0), await last("missing", 1)];

      job.state.append("log", 4);
      job.state.append("text", 1);
      results.push(await last("log", 2), await last("log", 1), (await last("log", 9)).length);
      results.push(await job.state.get("log", "", { last: 3, schema }), await last("text", 1));

      job.state.set("text", [5, 6]);
      seen.push([...results, await last("text", 1)]);
      await job.waitForSignal("go");
    }
    const handler = script(setUp, read);
    serve({ a: handler });
    const session = client.session("a", "a");
    await run(client, session, 0);

    const id = await session.send(1);
    await waiting(client, id, "go");
    const checker = cluster.worker(settings).session("a", ...handler.session);
    assert.deepEqual(await checker.checkReplay(), []);
    await session.signal("go");
    await client.result(id, patient);

    const noList = `PermanentError: the state's "text" is not a list`;
    const expected = [[2, 3], [], "none", [3, 4], [4], 5, "2+3+4", noList, [6]];
    assert.deepEqual(seen, Array(3).fill(expected));
  });
}

scenario("a client reads the last items, and a bad count is refused", async (context) => {
  const { client, serve } = context;
  const badCounts = [-1, 1.5, NaN, Infinity, "2", null];
  function write(job) {
    appendAll(job, "log", range(5));
    job.state.set("number", 1);
    for (const last of badCounts) {
      assert.throws(() => job.state.get("log", [], { last }), /^PermanentError: `last` must be/);
    }
    assert.throws(() => job.state.get("log", [], { lats: 1 }), PermanentError);
  }
  serve({ a: script(write) });
  const session = client.session("a", "a");
  assert.deepEqual(await session.state("log", [], { last: 2 }), []);

  await run(client, session, 0);
  assert.deepEqual(await session.state("log", [], { last: 2 }), [3, 4]);
  assert.deepEqual(await session.state("log", [], { last: 9 }), range(5));
  assert.deepEqual(await session.state("log", null, { last: 0 }), []);
  assert.equal(await session.state("missing", undefined, { last: 1 }), undefined);

  const invalid = { kind: "invalid" };
  await assert.rejects(session.state("number", [], { last: 1 }), invalid);
  await assert.rejects(session.state(undefined, [], { last: 1 }), invalid);
  await assert.rejects(session.state("log", [], { lats: 1 }), invalid);
  await assert.rejects(session.state("log", [], 2), invalid);
  for (const last of badCounts) await assert.rejects(session.state("log", [], { last }), invalid);
});
