// A second copy of the library, whose classes are renamed as a minifier would.
import assert from "node:assert/strict";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { pathToFileURL } from "node:url";

import * as quorate from "quorate";

import { cluster, fail, paused, scenario, wake } from "./support.js";

async function loadCopy() {
  const folder = mkdtempSync(join(tmpdir(), "quorate-copy-"));
  try {
    cpSync(dirname(createRequire(import.meta.url).resolve("quorate")), folder, { recursive: true });
    writeFileSync(join(folder, "package.json"), '{"type": "module"}');
    const errors = join(folder, "errors.js");
    const source = readFileSync(errors, "utf8");
    writeFileSync(errors, source.replace(/export class (\w+)/g, "export const $1 = class A"));
    return await import(pathToFileURL(join(folder, "index.js")));
  } finally {
    rmSync(folder, { recursive: true });
  }
}

test("every error keeps its name and class in a renamed copy", async () => {
  const copy = await loadCopy();
  for (const [name, Class] of Object.entries(copy)) {
    if (!(Class.prototype instanceof Error)) continue;
    assert.equal(Class.name, name);
    assert.ok(Object.create(Class.prototype) instanceof quorate[name], name);
  }

  class Own extends quorate.TimedOutError {}
  const error = new copy.TimedOutError("late", "timeout");
  assert.equal(error.name, "TimedOutError");
  assert.ok(!(error instanceof Own || error instanceof quorate.ConflictError));
  assert.ok(new Own() instanceof Own && new Own() instanceof copy.QuorateError);
});

scenario("a worker understands another copy", async ({ client, serve, settings }) => {
  const copy = await loadCopy();
  const other = new copy.Client({ ...settings, url: cluster.url, token: cluster.token });
  serve({
    refuse: () => fail(new copy.PermanentError("no")),
    defer: (job) => job.attempt > 1 || fail(new copy.RetryLater(1)),
    payload: () => new copy.Payload(Buffer.from("bytes")),
    locked: (job) => other.withLock("lock", () => job.waitForSignal("go")),
  });

  assert.equal((await client.wait(await client.submit("refuse"))).attempts, 1);
  assert.equal((await client.run("defer", "", { attempts: 1 })).text, "true");
  assert.equal((await client.run("payload")).text, "bytes");
  const id = await client.submit("locked");
  assert.match((await paused(client, id)).error, /`go` is under the lock `lock`/);
});

scenario("a cause that was recorded under a minified name keeps its class", async (context) => {
  const { client, serve, relay } = context;
  const { url } = await relay(({ kind, body, text, sendChanged }) => {
    if (kind !== "Write" || !text.includes("TimedOutError")) return false;
    for (const { Error: failure } of body.entries.map((entry) => entry.body)) {
      if (failure) failure.cause = failure.cause.replaceAll("TimedOutError", "A");
    }
    return sendChanged();
  });
  async function handler(job) {
    const late = () => fail(new quorate.TimedOutError("late", "timeout"));
    const { cause } = await job.step("late", late).catch((error) => error);
    await job.waitForSignal("go");
    return [cause.name, cause instanceof quorate.TimedOutError];
  }
  const { stop } = serve({ handler }, { url });

  const id = await client.submit("handler");
  await wake(client, id, "go");
  assert.deepEqual((await client.result(id)).json(), ["A", true]);
  await stop();
});
