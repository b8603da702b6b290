// A turn's reads and changes of its session's state.
import assert from "node:assert/strict";

import { PermanentError } from "quorate";

import { all, cluster, range, scenario, schemaOf, turns, waiting } from "./support.js";

/** A handler whose message is the index of the function to run. */
const script = (...bodies) => turns((job, index) => bodies[index](job));

/** Runs one turn, in which a failed assertion is not retried. */
async function run(client, session, index) {
  return client.result(await session.send(index, { attempts: 1 }));
}

scenario("a turn sees its own changes, and a failed one makes none", async ({ client, serve }) => {
  async function write({ state, step }) {
    const list = [1];
    state.set("list", list);
    list.push(2);
    (await state.get("list")).push(3);
    state.set("__proto__", null);
    state.set("last", { at: new Date(5) });

    assert.deepEqual(await step("read", () => state.get("list")), [1]);
    await step("write", () => assert.throws(() => state.delete("list"), PermanentError));
    for (const key of ["", "k".repeat(257), "\ud800", 1]) {
      assert.throws(() => state.set(key, 1), PermanentError);
    }
    for (const value of [undefined, Symbol("s"), new WeakMap()]) {
      assert.throws(() => state.set("bad", value), PermanentError);
    }
  }
  function failing({ state }) {
    state.set("list", []);
    throw new Error("no");
  }
  async function read({ state }) {
    const schema = schemaOf({ at: (text) => new Date(text) });
    const before = await state.get("last", undefined, { schema });
    state.delete("last");

    assert.deepEqual(before, { at: new Date(5) });
    assert.equal(await state.get("last", 7), 7);
    assert.equal(await state.get("__proto__", 7), null);
    assert.equal(await state.get("toString"), undefined);
    assert.deepEqual(await state.keys(), ["__proto__", "list"]);
  }
  serve({ a: script(write, failing, read) });
  const session = client.session("a", "a");

  await run(client, session, 0);
  await assert.rejects(run(client, session, 1), { kind: "dead-letter" });
  await run(client, session, 2);
  assert.deepEqual(await session.state(), { ["__proto__"]: null, list: [1] });
});

scenario("a read sees the changes of parallel branches", async ({ client, serve }) => {
  async function count({ state }) {
    const add = async () => state.set("n", (await state.get("n", 0)) + 1);
    const results = await Promise.all([add(), add(), add(), state.keys()]);
    return results.at(-1);
  }
  serve({ a: script(count) });
  const session = client.session("a", "a");

  const keys = (await run(client, session, 0)).json();
  assert.deepEqual([await session.state("n"), keys], [3, ["n"]]);
});

scenario("a session holds 16 MiB in one value, and many smaller ones", async (context) => {
  const { client, serve } = context;
  const values = Object.fromEntries(range(30).map((n) => [`k${n}`, `${n}`.padEnd(60_000)]));
  values.large = "x".repeat(16 << 20);
  const keys = Object.keys(values).sort();
  const write = (job) => keys.forEach((key) => job.state.set(key, values[key]));
  async function read({ state }) {
    assert.equal(await state.get("missing", 7), 7);
    await Promise.all(keys.map(async (key) => assert.ok((await state.get(key)) === values[key])));
    return state.keys();
  }
  serve({ a: script(write, read) });
  const session = client.session("a", "a");

  await run(client, session, 0);
  assert.deepEqual((await run(client, session, 1)).json(), keys);
  const stored = await session.state();
  assert.ok(keys.every((key) => stored[key] === values[key]));
});

scenario("a refused completion fails its turn", async ({ client, serve, relay }) => {
  const { url } = await relay(
    ({ body, refuse }) => body.effects?.state?.refused !== undefined && refuse("invalid", 400),
  );
  const refused = (job) => job.state.set("refused", 1);
  const tooMany = (job) => range(4_097).forEach((n) => job.state.set(`${n}`, n));
  const worker = serve({ a: script(refused, tooMany) }, { url, onFailure: "fail" });
  const session = client.session("a", "a");

  for (const index of range(2)) {
    const { state, attempts } = await client.wait(await session.send(index));
    assert.deepEqual([state, attempts], ["dead-letter", 1]);
  }
  await worker.stop();
  assert.deepEqual(await session.state(), {});
});

scenario("slow reads keep their order in a replay and in a check", async (context) => {
  const { client, serve, settings } = context;
  const orders = [];
  async function branches(job) {
    const order = [];
    await Promise.all([
      job.step("quick", () => 1).then(() => order.push("step")),
      job.state.get("blob").then((text) => job.send("tell", "nobody", "b", order.push(text[0]))),
      job.state.get("missing").then(() => order.push("missing")),
    ]);
    orders.push(order);
    job.emit("asking");
    job.state.set("blob", "changed");
    await job.waitForSignal("go");
  }
  const handler = script((job) => job.state.set("blob", "x".repeat(200_000)), branches);
  serve({ a: handler });
  const session = client.session("a", "a");
  await run(client, session, 0);
  const id = await session.send(1);
  await waiting(client, id, "go");

  const checker = cluster.worker(settings).session("a", ...handler.session);
  assert.deepEqual(await checker.checkReplay(), []);
  await session.signal("go");
  await client.result(id);

  assert.deepEqual(orders, Array(3).fill(["x", "missing", "step"]));
  assert.ok(!(await client.journal(id)).some(({ name }) => name.startsWith("$timer")));
  assert.equal((await all(client.events(id))).length, 2);
  assert.equal((await client.session("nobody", "b").info()).open_turns, 1);
});
