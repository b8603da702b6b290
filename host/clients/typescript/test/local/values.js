// Inputs, options and answers that must not be misread.
import assert from "node:assert/strict";
import { mock, test } from "node:test";

import { Client, Job, Payload, RetryLater, UnavailableError } from "quorate";

import { all, cluster, patient, scenario } from "./support.js";

const naming = (text) => (error) => {
  assert.equal(error.kind, "invalid", error.stack);
  assert.ok(error.message.includes(text), `"${error.message}" lacks "${text}"`);
  return true;
};

scenario("a value that is refused is named with its path", async ({ client }) => {
  class Money {
    #cents = 1;
    get cents() {
      return this.#cents;
    }
  }
  const cycle = { list: [] };
  cycle.list.push(cycle);
  for (const [value, text] of [
    [new Map([["a", 1]]), "a Map at $ "],
    [{ score: NaN }, "NaN at $.score "],
    [{ a: [{}, { "b c": -Infinity }] }, '-Infinity at $.a[1]["b c"] '],
    [{ done: { x: [1] }, tags: new Set([1]) }, "a Set at $.tags "],
    [[1n], "the BigInt 1n at $[0] "],
    [{ wrapped: { toJSON: () => ({ inner: Infinity }) } }, "Infinity at $.wrapped.inner "],
    [{ at: new Date(NaN) }, "an invalid Date at $.at "],
    [{ later: Promise.resolve() }, "a Promise at $.later "],
    [{ error: new TypeError("x") }, "an Error (TypeError) at $.error "],
    [{ vector: Float32Array.of(1) }, "a Float32Array at $.vector "],
    [new Map().keys(), "a Map Iterator at $ "],
    [[/x/], "a RegExp at $[0] "],
    [[Symbol("s")], "Symbol(s) at $[0] "],
    [() => 1, "a function at $ "],
    [{ price: new Money() }, "an instance of Money at $.price "],
    [[Object(1n)], "the BigInt 1n at $[0] "],
    [cycle, "a circular reference at $.list[0] "],
  ]) {
    await assert.rejects(client.gossipPut("a", value), naming(text));
    await assert.rejects(client.put("a", value), naming(text));
  }
  assert.equal(await client.gossipGet("a"), undefined);
  assert.equal(await client.get("a"), undefined);
});

scenario("every input is checked", async ({ client }) => {
  const bad = { score: NaN };
  for (const send of [
    () => client.submit("a", bad),
    () => client.submitMany("a", ["good", bad]),
    () => client.submit("a", "", { fields: bad }),
    () => client.call("a", bad),
    () => all(client.stream("a", bad)),
    () => client.callLeader("a", bad),
    () => client.broadcast("a", bad),
    () => client.addSchedule("a", "@daily", "a", bad),
    () => client.gossipPut("a", bad),
    () => client.put("a", bad),
    () => client.run("a", bad, { timeoutMs: 1_000 }),
    () => client.signal("t0000000000000001", "a", bad),
    () => client.session("a", "a").send(bad),
    () => client.session("a", "a").signal("a", bad),
    () => client.txn([], [bad]),
    () => client.request("POST", "/v1/tasks", bad),
  ]) {
    await assert.rejects(async () => send(), naming(".score "));
  }
  const labels = new Map([["a", "b"]]);
  await assert.rejects(client.submitMany("a", [""], { labels }), naming("a Map at $.labels "));
  assert.deepEqual(await all(client.tasks()), []);
});

scenario("a result that JSON would lose fails its attempt", async ({ client, serve }) => {
  serve({ stock: () => ({ stock: new Map([["pens", 3]]) }) });

  const task = await client.wait(await client.submit("stock", "", { attempts: 1 }), patient);
  assert.match(task.error, /cannot encode a Map at \$\.stock /);
  await assert.rejects(client.call("stock", "", patient), /cannot encode a Map at \$\.stock /);
});

scenario("other values keep their JSON", async ({ client }) => {
  class Point {
    x = 1;
    method = () => 2;
  }
  const shared = { n: 0 };
  const value = {
    ...{ at: new Date(0), url: new URL("https://a.invalid/"), bytes: Buffer.of(1) },
    ...{ absent: undefined, list: [undefined, null], twice: [shared, shared] },
    ...{ point: new Point(), bare: Object.create(null), boxed: Object(1), "": {} },
  };
  await client.put("a", value);
  assert.equal((await client.get("a")).text, JSON.stringify(value));
});

scenario("plain data is encoded without a replacer", async ({ client }) => {
  const value = { rows: [{ id: 1, at: new Date(0), tags: ["é", null, true], absent: undefined }] };
  const { mock: stringify } = mock.method(JSON, "stringify");
  await client.put("a", value).finally(() => stringify.restore());

  const calls = stringify.calls.filter((call) => call.arguments[0] === value);
  assert.deepEqual(calls.map((call) => call.arguments.length), [1]);
  assert.equal((await client.get("a")).text, JSON.stringify(value));
});

test("JSON may start with a byte order mark", () => {
  const text = '\ufeff{"a": "é"}';
  assert.deepEqual(new Payload(Buffer.from(text)).json(), { a: "é" });
  assert.throws(() => new Payload(Buffer.from(text, "utf16le")).json(), /utf-8/);
  assert.equal(new Payload(Buffer.from(text)).text, text);
});

scenario("a duration or time of the wrong type names its option", async ({ client }) => {
  const ofSubmit = ["delayMs", "backoffMs", "backoffMaxMs", "queueTimeoutMs", "startTimeoutMs"];
  for (const wrong of ["5 fortnights", "", new Date(), 5n]) {
    for (const [name, use] of [
      ...[...ofSubmit, "runTimeoutMs", "heartbeatTimeoutMs"].map((name) => [
        name,
        (options) => client.submit("a", "", options),
      ]),
      ["timeoutMs", (options) => new Client({ url: cluster.url, ...options })],
      ["timeoutMs", (options) => client.call("a", "", options)],
      ["timeoutMs", (options) => client.lock("a", options)],
      ["ttlMs", (options) => client.lease("a", options)],
      ["ttlMs", (options) => client.gossipPut("a", "", options)],
      ["delayMs", (options) => new RetryLater(options.delayMs)],
    ]) {
      await assert.rejects(async () => use({ [name]: wrong }), naming(`\`${name}\` must be`));
    }
  }
  for (const wrong of [3_600, "tomorrow", new Date(NaN)]) {
    for (const name of ["deadline", "notBefore"]) {
      await assert.rejects(
        client.submit("a", "", { [name]: wrong }),
        naming(`\`${name}\` must be`),
      );
    }
  }
  await assert.rejects(client.submit("a", "", { delayMs: NaN }), naming("`delayMs` must be"));
  await assert.rejects(client.call("a", "", { timeoutMs: NaN }), naming("`timeoutMs` must be"));
  assert.throws(() => new RetryLater(Date.now()), naming("30 days"));
  const id = await client.submit("a", "", { runTimeoutMs: Infinity, queueTimeoutMs: 1e7 / 3 });
  assert.deepEqual((await client.task(id)).spec.timeouts, { queue_ms: 3_333_334 });
});

test("a job that a test has built takes progress", () => {
  const job = new Job(Buffer.from(""), { id: "t1" });
  assert.equal(job.progress(0.5, "half"), undefined);
  assert.throws(() => job.progress(50), naming("`done` must be a number from 0 to 1, not 50"));
});

test("a token may be pasted with its scheme", async () => {
  const client = cluster.client({ ...patient, token: `Bearer ${cluster.token}` });
  assert.equal((await client.request("GET", "/v1/whoami")).role, "admin");
});

scenario("a proxy's answer is never taken for the node's", async ({ proxy }) => {
  let answers = [];
  const { client } = await proxy((_request, response) => {
    const [status, type, body] = answers.shift() ?? [];
    return status && response.writeHead(status, { "content-type": type }).end(body);
  });
  const html = (status) => [status, "text/html", "<h1>Proxy</h1>"];
  // A call that may have run is not repeated.
  answers = [html(200)];
  await assert.rejects(client.call("a", "", patient), (error) => {
    assert.match(error.message, /^HTTP 200: <h1>Proxy<\/h1>/);
    return error instanceof UnavailableError;
  });
  const faults = () => [html(404), [200, "application/json", "{}"], [204, "text/plain", ""]];
  answers = faults();
  const id = await client.submit("a");
  answers = faults();
  await client.cancel(id);
  assert.equal((await client.task(id)).state, "cancelled");
  await client.put("a", "1");
  answers = faults();
  assert.equal((await client.get("a")).text, "1");
});
