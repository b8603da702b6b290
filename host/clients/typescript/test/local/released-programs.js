// Programs of release 184f9774 that rely on more than the names and types.
import assert from "node:assert/strict";
import { setImmediate, setTimeout } from "node:timers/promises";

import { PermanentError, TimedOutError } from "quorate";

import { cluster, patient, scenario, until } from "./support.js";

/** Returns the process warnings that `body` causes. */
async function warningsOf(body) {
  const texts = [];
  const listener = ({ name, message }) => name === "QuorateWarning" && texts.push(message);
  process.on("warning", listener);
  try {
    await body();
    await setImmediate();
  } finally {
    process.off("warning", listener);
  }
  return texts;
}

async function run(client, capability, input) {
  return client.wait(await client.submit(capability, input, { attempts: 1 }), patient);
}

scenario("a result is the JSON of JSON.stringify", async ({ client, serve, warnings }) => {
  serve({
    vector: () => ({ v: new Float32Array([1, 2]) }),
    settled: () => Promise.allSettled([1, Promise.reject(new Error("no"))]),
  });

  assert.equal((await run(client, "vector")).result?.text, '{"v":{"0":1,"1":2}}');
  assert.deepEqual(warnings, []);

  const settled = '[{"status":"fulfilled","value":1},{"status":"rejected","reason":{}}]';
  assert.equal((await run(client, "settled")).result?.text, settled);
  assert.equal((await client.call("settled", "", patient)).text, settled);
  assert.deepEqual(warnings, [
    'quorate: in a result of "settled", JSON drops the content of an Error (Error) at ' +
      "$[1].reason; use its message",
  ]);
});

scenario("a value that JSON changes is named with its path", async ({ client }) => {
  for (const [value, text] of [
    [new Map([["a", 1]]), "a Map at $;"],
    [{ score: NaN, later: NaN }, "NaN at $.score;"],
    [{ a: [{}, { "b c": -Infinity }] }, '-Infinity at $.a[1]["b c"];'],
    [{ done: { x: [1] }, tags: new Set([1]) }, "a Set at $.tags;"],
    [{ at: new Date(NaN) }, "an invalid Date at $.at;"],
    [{ later: Promise.resolve() }, "a Promise at $.later;"],
    [{ vector: Float32Array.of(NaN) }, 'NaN at $.vector["0"];'],
    [{ view: new DataView(new ArrayBuffer(1)) }, "a DataView at $.view;"],
    [[/x/], "a RegExp at $[0];"],
    [[Symbol("s")], "Symbol(s) at $[0];"],
    [[() => 1], "a function at $[0];"],
  ]) {
    const warnings = await warningsOf(() => client.put("a", value));
    assert.equal((await client.get("a")).text, JSON.stringify(value));
    assert.equal(warnings.length, 1, text);
    assert.ok(warnings[0].includes(text), `"${warnings[0]}" lacks "${text}"`);
  }
});

scenario("every method that took such a value still does", async ({ client, serve }) => {
  serve({ echo: (job) => job.data }, { swarms: ["all"] });
  await until(() => client.swarmLeader("all"));
  const gather = { ...patient, replies: true };

  const warnings = await warningsOf(async () => {
    assert.equal((await run(client, "echo", { task: NaN })).result.text, '{"task":null}');
    assert.equal((await client.call("echo", { call: NaN }, patient)).text, '{"call":null}');
    const { replies } = await client.broadcast("all", { all: NaN }, gather);
    assert.equal(replies[0].result.text, '{"all":null}');
    await client.submit("nobody", "", { priority: NaN });
    await client.submit("nobody", "", { labels: new Map() });
    await client.txn([], [{ put: { key: "a/b", value: "", lease: NaN } }]);
    await client.request("POST", "/v1/tasks", { capabilities: ["nobody"], deadline: NaN });
  });

  const paths = ["task", "call", "all", "priority", "labels", "then[0].put.lease", "deadline"];
  assert.deepEqual(
    warnings.map((text) => / at \$\.(.*);/.exec(text)[1]),
    paths,
  );
});

scenario("a PermanentError's message is the whole text", async ({ client, serve, warnings }) => {
  function reject(job) {
    throw new PermanentError(job.text, { cause: new Error("a cause") });
  }
  serve({ reject, misuse: (job) => job.step("a", () => 1, { retry: 1 }) });

  for (const indent of [0, 2]) {
    const message = JSON.stringify({ field: "age" }, null, indent);
    assert.equal((await run(client, "reject", message)).error, `PermanentError: ${message}`);
    const refusal = await client.call("reject", message, patient).catch((error) => error);
    assert.ok(refusal.message.includes(`PermanentError: ${message}`), refusal.message);
  }
  assert.match(warnings[0], /\n {4}at .*reject /);
  assert.match((await run(client, "misuse")).error, /\n {4}at .*misuse /);
});

scenario("a duration may be a number in a string", async ({ client, serve }) => {
  const warnings = await warningsOf(async () => {
    let runs = 0;
    const slow = () => (runs++, setTimeout(300, "done"));
    const worker = serve({ slow }, { drainTimeoutMs: "120000" });
    assert.equal((await client.call("slow", "", { timeoutMs: "120000" })).text, "done");
    await cluster.client({ timeoutMs: "120000" }).get("a");
    const unserved = await client.submit("nobody");
    await assert.rejects(client.result(unserved, { timeoutMs: "50" }), TimedOutError);

    const id = await client.submit("slow");
    await until(() => runs === 2);
    await worker.stop();
    assert.equal((await client.task(id)).state, "completed");
  });

  assert.deepEqual(warnings, [
    "`drainTimeoutMs` should be a number of milliseconds, not a string; converting it",
    "`timeoutMs` should be a number of milliseconds, not a string; converting it",
  ]);
});

scenario("a limit that is no number is ignored", async ({ client, serve }) => {
  const warnings = await warningsOf(async () => {
    serve({ echo: (job) => job.data }, { drainTimeoutMs: NaN });
    const id = await client.submit("echo", "a", { runTimeoutMs: NaN, backoffMs: Infinity });
    assert.equal((await client.result(id, { timeoutMs: "a minute" })).text, "a");
    const { spec } = await client.wait(id, { timeoutMs: NaN });
    assert.deepEqual([spec.timeouts, spec.retry.backoff_ms], [{}, 200]);
  });

  assert.deepEqual(
    warnings.map((text) => text.split("`")[1]),
    ["drainTimeoutMs", "backoffMs", "runTimeoutMs", "timeoutMs", "timeoutMs"],
  );
});
