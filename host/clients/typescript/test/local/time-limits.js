// The spellings of durations, and time limits that cover a whole operation.
import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";

import { RetryLater, TimedOutError, UnavailableError, Worker } from "quorate";

import { scenario, until } from "./support.js";

scenario("a sleep takes the command line's spellings", async ({ client, serve }) => {
  const spellings = [
    [90_000, ["90s", "+90 S", "1.5m", "1m30s", " 1 min 30 secs "]],
    [1_800_000, [".5h", "1800000 milliseconds", "1_800_000_000us"]],
    [3_960_000, ["1.1h"]],
    [1_209_600_000, ["14d", "2 weeks", "336h"]],
  ];
  serve({ nap: (job) => job.sleep("nap", job.text) });

  for (const [ms, texts] of spellings) {
    for (const text of texts) {
      const id = await client.submit("nap", text);
      const sleep = async () => (await client.journal(id)).find(({ name }) => name === "nap");
      await until(sleep);
      const { created, due } = await sleep();
      assert.equal((due - created) / 1_000, ms, text);
    }
  }
  for (const text of ["-1s", "s", "1.2.3s", "1 5s", "1,5s", "1h30", "1M", "1m1m", "3 fortnights"]) {
    await assert.rejects(client.run("nap", text), /`ms` must be/, text);
  }
});

scenario("every option for a duration takes those spellings", async ({ client }) => {
  const options = { delayMs: "1h", backoffMs: "1.5s", runTimeoutMs: "2m" };
  const id = await client.submit("nobody", "", options);
  const { created, spec } = await client.task(id);
  assert.deepEqual(
    [(spec.not_before - created) / 1_000, spec.retry.backoff_ms, spec.timeouts.run_ms],
    [3_600_000, 1_500, 120_000],
  );

  assert.equal(new RetryLater("1m30s").delayMs, 90_000);
  await assert.rejects(client.wait(id, { timeoutMs: "20ms" }), /has not ended after 20 ms/);
});

scenario("a duration that is none is an error", async ({ client }) => {
  const id = await client.submit("nobody");
  const uses = {
    drainTimeoutMs: async (ms) => new Worker({ drainTimeoutMs: ms }),
    runTimeoutMs: (ms) => client.submit("nobody", "", { runTimeoutMs: ms }),
    backoffMs: (ms) => client.submit("nobody", "", { backoffMs: ms }),
    timeoutMs: (ms) => client.result(id, { timeoutMs: ms }),
    graceMs: (ms) => client.cancel(id, { graceMs: ms }),
  };

  for (const [name, use] of Object.entries(uses)) {
    for (const value of [false, true, NaN, "5000", "a minute", []]) {
      await assert.rejects(use(value), { message: new RegExp(`^\`${name}\` must be`) }, name);
    }
  }
  await assert.rejects(client.submit("nobody", "", { deadline: 0 }), /`deadline` must be/);
});

scenario("a time limit covers every request of an operation", async ({ client, serve, proxy }) => {
  const large = "x".repeat(100_000);
  serve({ large: () => large });
  const { id } = await client.wait(await client.submit("large"));

  // These clients would repeat a request for ever.
  const without = async (path) => {
    const cut = ({ url }, response) => url.startsWith(path) && response.destroy();
    return (await proxy(cut, { timeoutMs: Infinity })).client;
  };
  const limit = { timeoutMs: 500 };
  const operations = [
    ["/", (cut) => cut.lock("a", limit), TimedOutError],
    ["/v1/locks", (cut) => cut.withLock("a", assert.fail, limit), TimedOutError],
    ["/", (cut) => cut.run("large", "", limit), UnavailableError],
    ["/", (cut) => cut.run("large", large, limit), UnavailableError],
    ["/v1/blobs", (cut) => cut.result(id, limit), UnavailableError],
  ];
  await Promise.all(
    operations.map(([path, run, type]) => assert.rejects(without(path).then(run), type)),
  );

  const signal = AbortSignal.timeout(1);
  await assert.rejects((await without("/")).lock("a", { signal }), { name: "TimeoutError" });
});

scenario("a time limit cuts no transfer short", async ({ client, serve, proxy }) => {
  const large = "x".repeat(100_000);
  serve({ large: () => large });
  const { id, result } = await client.wait(await client.submit("large"));

  const { client: slow } = await proxy(({ method, url }, response) => {
    if (!url.startsWith("/v1/blobs")) return false;
    response.writeHead(200, { "content-type": "application/octet-stream", "quorate-trace": "0" });
    const body = method === "GET" ? large : JSON.stringify({ sha256: result.blob });
    void setTimeout(6_000).then(() => response.end(body));
    return true;
  });
  const [fetched] = await Promise.all([
    slow.result(id, { timeoutMs: 5_000 }),
    assert.rejects(slow.run("nobody", large, { timeoutMs: 0 }), /has not ended/),
  ]);
  assert.equal(fetched.text, large);
});
