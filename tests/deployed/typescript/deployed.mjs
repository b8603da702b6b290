// Run these with ./run, which installs the packages that they need.
import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdirSync, readdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { build } from "esbuild";
import { Client, NotFoundError, QuorateError } from "quorate";
import * as copy from "quorate-copy";
import { LocalCluster } from "quorate/testing";

const LIMIT = { timeout: 900_000 };
const range = (count) => [...Array(count).keys()];

async function until(condition) {
  const deadline = Date.now() + 120_000;
  while (!(await condition())) {
    assert.ok(Date.now() < deadline, `still false: ${condition}`);
    await setTimeout(50);
  }
}

/** A test with a cluster of its own. `start` runs a program, and collects its lines. */
function scenario(title, body) {
  test(title, LIMIT, async (t) => {
    const cluster = await LocalCluster.start();
    t.after(() => cluster.stop());
    const env = { ...process.env, QUORATE_URL: cluster.url, QUORATE_TOKEN: cluster.token };
    const lines = [];

    function start(args, options) {
      const stdio = ["ignore", "pipe", "inherit"];
      const child = spawn(process.execPath, [args].flat(), { env, stdio, ...options });
      t.after(() => child.kill("SIGKILL"));
      createInterface(child.stdout).on("line", (line) => lines.push(line));
      const closed = once(child, "close");
      return async function stop() {
        child.kill("SIGTERM");
        return (await closed)[0];
      };
    }

    await body({ t, cluster, client: cluster.client(), env, start, lines });
  });
}

scenario("a workflow goes on after its minified bundle is rebuilt", async ({ client, start }) => {
  const options = { entryPoints: ["order.mjs"], bundle: true, minify: true, platform: "node" };
  await build({ ...options, format: "esm", outfile: "first.mjs" });
  await build({ ...options, format: "cjs", outfile: "second.cjs", logLevel: "error" });

  const stop = start("first.mjs");
  const id = await client.submit("order");
  await until(async () => (await client.task(id)).waiting);
  await stop();

  start("second.cjs");
  await client.signal(id, "go");
  assert.deepEqual((await client.result(id)).json(), ["fallback", "TimedOutError"]);
});

for (const bundler of ["turbopack", "webpack"]) {
  scenario(`a Next.js production build by ${bundler} runs a workflow`, async (context) => {
    const { client, env, start } = context;
    const cwd = resolve(bundler);
    const files = {
      "instrumentation.js": `export async function register() {
        if (process.env.NEXT_RUNTIME === "nodejs") await import("./order.mjs");
      }`,
      "app/route.js": 'export const GET = () => new Response("up");',
      // The packages are in the parent folder. The library itself needs no setting.
      "next.config.mjs": `export default { turbopack: { root: ${JSON.stringify(resolve())} } };`,
    };
    mkdirSync(`${cwd}/app`, { recursive: true });
    copyFileSync("order.mjs", `${cwd}/order.mjs`);
    for (const [name, text] of Object.entries(files)) writeFileSync(`${cwd}/${name}`, text);

    const next = resolve("node_modules/next/dist/bin/next");
    const options = { cwd, env: { ...env, NEXT_TELEMETRY_DISABLED: "1" } };
    const built = spawnSync(process.execPath, [next, "build", `--${bundler}`], options);
    assert.equal(built.status, 0, `${built.stdout}${built.stderr}`);

    start([next, "start", "--hostname", "127.0.0.1", "--port", "0"], options);
    const id = await client.submit("order");
    await until(async () => (await client.task(id)).waiting);
    await client.signal(id, "go");
    assert.deepEqual((await client.result(id)).json(), ["fallback", "TimedOutError"]);
  });
}

scenario("two copies of the package share their errors", async ({ cluster, client }) => {
  const other = new copy.Client({ url: cluster.url, token: cluster.token });
  await assert.rejects(other.schedule("missing"), NotFoundError);

  function refuse(job) {
    throw job.attempt === 1 ? new copy.RetryLater(1) : new copy.PermanentError("no");
  }
  void cluster.worker({ logger: { warn: () => undefined } }).task("refuse", refuse).run();
  const { attempts, failures } = await client.wait(await client.submit("refuse"));
  assert.deepEqual([attempts, failures], [2, 1]);
});

scenario("the children of node:cluster do not evict each other", async ({ client, start }) => {
  start("forked.mjs");
  const agents = () => client.agents({ capability: "count" });
  await until(async () => (await agents()).length === 3);

  await Promise.all(range(6).map(() => client.run("count")));
  assert.equal((await client.get("starts")).version, 6);
  assert.deepEqual((await agents()).map(({ incarnation }) => incarnation), [1, 1, 1]);
});

scenario("30 steps send 30 mails across a SIGTERM", async ({ client, start, lines }) => {
  const stop = start("mailer.mjs");
  const id = await client.submit("mail");
  await until(() => lines.length > 0);
  assert.equal(await stop(), 0);

  const stopSuccessor = start("mailer.mjs");
  await client.result(id);
  await stopSuccessor();
  assert.deepEqual(lines.map(Number), range(30));
});

scenario("time limits hold while the server is down or silent", async ({ t, cluster, client }) => {
  const id = await client.submit("nobody");
  const silent = createServer((socket) => socket.resume().on("error", () => undefined));
  await once(silent.listen(0, "127.0.0.1"), "listening");
  t.after(() => void silent.close());
  await cluster.stop();

  const { token } = cluster;
  const limit = { timeoutMs: 2_000 };
  const large = "x".repeat(100_000);
  const operations = [cluster.url, `http://127.0.0.1:${silent.address().port}`].flatMap((url) => {
    const cut = new Client({ url, token, timeoutMs: 60_000 });
    return [
      () => cut.lock("a", limit),
      () => cut.run("a", "", limit),
      () => cut.run("a", large, limit),
      () => cut.result(id, limit),
      () => cut.follow(id, limit).next(),
      () => cut.call("a", "", limit),
      () => cut.broadcast("a", "", limit),
    ];
  });
  operations.push(() => new Client({ url: cluster.url, token, ...limit }).submit("a", large));

  // An operation that ignores its limit takes a minute.
  const late = setTimeout(20_000, undefined, { ref: false });
  await Promise.all(
    operations.map((run) => assert.rejects(Promise.race([run(), late]), QuorateError, `${run}`)),
  );
});

scenario("a transfer leaves a silent node for the next", async ({ t, cluster, client }) => {
  const silent = createServer((socket) => socket.resume().on("error", () => undefined));
  await once(silent.listen(0, "127.0.0.1"), "listening");
  t.after(() => void silent.close());

  const url = [`http://127.0.0.1:${silent.address().port}`, cluster.url];
  const connect = () => new Client({ url, token: cluster.token });
  const content = Buffer.alloc(100_000, 7);
  const digest = await client.putBlob(content);

  // A transfer that waits for its whole limit takes a minute.
  const late = setTimeout(30_000, "late", { ref: false });
  const transfers = Promise.all([connect().putBlob(content), connect().getBlob(digest)]);
  assert.deepEqual(await Promise.race([transfers, late]), [digest, content]);
});

scenario("a burst of 100 x 100 messages to one session ends", async ({ cluster, client }) => {
  const received = range(100).map(() => []);
  const worker = cluster.worker({ concurrency: 8, drainTimeoutMs: 0 });
  worker.session("inbox", (_job, [sender, n]) => received[sender].push(n));
  worker.task("sender", async (job) => {
    for (const n of range(100)) await job.send(`send/${n}`, "inbox", "one", [job.json(), n]);
  });
  const ids = await client.submitMany("sender", range(100), { attempts: 1 });
  void worker.run();

  const count = () => received.reduce((sum, { length }) => sum + length, 0);
  for (let seen = 0; seen < 10_000; seen = count()) await until(() => count() > seen);
  assert.deepEqual(received, Array(100).fill(range(100)));

  const senders = await Promise.all(ids.map((id) => client.wait(id)));
  assert.ok(senders.every(({ state }) => state === "completed"));
  assert.ok(senders.some(({ attempts }) => attempts > 1), "the session's queue was never full");
});

for (const linker of ["pnp", "node-modules"]) {
  scenario(`Yarn 4 runs the command with ${linker}`, async ({ env, start, lines }) => {
    const cwd = resolve("..", linker);
    const packages = readdirSync("../cli")
      .filter((file) => file.endsWith(".tgz"))
      .map((file) => [file.replace("-0.0.0.tgz", ""), `file:../cli/${file}`]);
    const settings = {
      nodeLinker: linker,
      globalFolder: "../yarn",
      enableImmutableInstalls: false,
      enableNetwork: false,
      enableTelemetry: false,
    };
    const manifest = { dependencies: Object.fromEntries(packages) };
    mkdirSync(cwd);
    writeFileSync(`${cwd}/package.json`, JSON.stringify(manifest));
    writeFileSync(`${cwd}/.yarnrc.yml`, JSON.stringify(settings));
    writeFileSync(`${cwd}/yarn.lock`, "");

    const yarn = resolve("node_modules/.bin/yarn");
    const run = (...args) => spawnSync(yarn, args, { cwd, env, input: "in", encoding: "utf8" });
    const installed = run("install");
    assert.equal(installed.status, 0, installed.stdout);

    const shell = ["quorate", "lock", "a", "--", "sh", "-c"];
    const { status, stdout, stderr } = run(...shell, 'cat; echo "[$0]"; exit 42', "a  *");
    assert.deepEqual([status, stdout], [42, "in[a  *]\n"], stderr);

    const script = "trap 'exit 43' TERM; echo ready; while :; do sleep 1; done";
    const stop = start([yarn, ...shell, script], { cwd });
    await until(() => lines.includes("ready"));
    assert.equal(await stop(), 43);
  });
}
