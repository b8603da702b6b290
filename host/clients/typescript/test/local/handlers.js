// What only a handler in JavaScript can do. host/clients/conformance tests the rest of the worker.
import assert from "node:assert/strict";
import { PassThrough, Readable } from "node:stream";

import { all, next, patient, scenario, until } from "./support.js";

const LASTING = { attempts: 1, heartbeatTimeoutMs: patient.timeoutMs };
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

async function run(client, capability, input) {
  return client.wait(await client.submit(capability, input, LASTING), patient);
}

scenario("only generators and async iterables stream", async ({ client, serve }) => {
  class Page {
    items = [1];
    *[Symbol.iterator]() {
      yield* this.items;
    }
  }
  const handlers = {
    array: () => ["a", "b"],
    iterable: () => new Page(),
    readable: async () => Readable.from(["a", Buffer.from("b")]),
    *generator() {
      const reused = Buffer.from("a");
      yield reused;
      yield reused.fill("b");
      yield { n: 1 };
      return "end";
    },
  };
  serve(handlers);
  const results = { array: '["a","b"]', iterable: '{"items":[1]}', readable: "ab" };
  for (const [name, text] of Object.entries({ ...results, generator: 'ab{"n":1}\nend' })) {
    assert.equal((await run(client, name)).result.text, text);
    assert.equal((await all(client.stream(name, "", patient).text())).join(""), text);
  }
  const reply = client.stream("array", "", patient);
  await all(reply);
  await assert.rejects(all(reply), /only once/);
});

scenario("a cancellation closes a busy generator and an idle stream", async ({ client, serve }) => {
  let isClosed = false;
  const idle = new PassThrough();
  serve({
    idle: () => (idle.write("a"), idle),
    *busy() {
      try {
        for (yield "a"; ;) yield block(1) && "";
      } finally {
        isClosed = true;
      }
    },
  });
  for (const name of ["busy", "idle"]) {
    const reply = client.stream(name, "", patient).text();
    assert.equal(await next(reply), "a");
    await reply.return();
  }
  await until(() => isClosed && idle.destroyed);
});

scenario("a reason has the error's class, frames and cause", async ({ client, serve }) => {
  class QuotaError extends Error {}
  function charge() {
    throw new QuotaError("over\n  quota", { cause: new TypeError("no account") });
  }
  serve({ charge, big: () => ({ total: 1n }) });
  const { error } = await run(client, "charge");
  assert.match(error, /QuotaError: over quota\n {4}at charge \(.*handlers\.js:\d+/);
  assert.match(error, /\nCaused by TypeError: no account\n/);
  assert.doesNotMatch(error, /node_modules|node:internal/);
  assert.match((await run(client, "big")).error, /cannot encode the BigInt 1n at \$\.total as/);
});

scenario("a leader with several handlers needs a capability", async ({ client, serve }) => {
  serve({ zebra: () => "zebra", ant: () => "ant" }, { swarms: ["herd"] });
  await until(() => client.swarmLeader("herd"));
  await assert.rejects(client.callLeader("herd", "", patient), /names no capability/);
  const reply = await client.callLeader("herd", "", { ...patient, capability: "zebra" });
  assert.equal(reply.text, "zebra");
});

scenario("an uncaught error fails only its own attempt", async ({ client, start }) => {
  const worker = start("stray-worker.js");
  const bystander = await client.submit("bystander", "", LASTING);
  // One slot remains, so each of these also shows that the one before has freed it.
  for (const ending of ["timer", "rejection", "last-rejection", "emitter"]) {
    assert.match((await run(client, "stray", ending)).error, RegExp(`Error: ${ending}\n`));
  }
  assert.match((await run(client, "stray", "two-rejections")).error, /Error: first\n/);
  assert.match((await run(client, "stray", "cleanup")).error, /Error: timer\n/);
  await until(() => worker.log.includes("left an uncaught error: RangeError: cleanup"));
  const caller = new AbortController();
  const call = client.call("listener", "", { ...patient, signal: caller.signal });
  await until(() => worker.log.includes("listening"));
  caller.abort();
  await assert.rejects(call, { name: "AbortError" });
  await until(() => worker.log.includes("left an uncaught error: RangeError: listener"));
  await run(client, "open");
  assert.equal((await client.result(bystander, patient)).text, "unharmed");
  assert.equal(worker.exitCode, null);
});

for (const [ending, state] of Object.entries({ return: "completed", timer: "dead-letter" })) {
  scenario(`an uncaught error of a ${state} task ends the process`, async ({ client, start }) => {
    const worker = start("stray-worker.js");
    assert.equal((await run(client, "late", ending)).state, state);
    await client.submit("open", "", LASTING);
    await until(() => worker.log.includes("RangeError: late"));
    assert.doesNotMatch(worker.log, /left an uncaught error/);
    assert.equal(await worker.closed, 1);
  });
}

for (const cause of ["throw", "reject"]) {
  scenario(`a ${cause} outside any handler ends the process`, async ({ client, start }) => {
    const worker = start("stray-worker.js");
    await run(client, "stray", "timer");
    worker.stdin.write(`${cause}\n`);
    assert.equal(await worker.closed, 1);
    assert.match(worker.log, /^RangeError: unowned$/m);
  });
}
