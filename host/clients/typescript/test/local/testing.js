// The test helper itself.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, test } from "node:test";

import { TimedOutError } from "quorate";
import { LocalCluster } from "quorate/testing";

import { patient, scenario, until } from "./support.js";

const root = mkdtempSync(join(tmpdir(), "quorate-test-"));
after(() => rmSync(root, { recursive: true }));

function isListening(url) {
  const socket = connect(new URL(url).port, "127.0.0.1");
  return once(socket, "connect").then(
    () => Boolean(socket.destroy()),
    () => false,
  );
}

test("stop cancels the jobs, and ends the workers and the node", async () => {
  const cluster = await LocalCluster.start(patient);
  let job;
  const worker = cluster.worker().task("hold", (given) => once((job = given).signal, "abort"));
  const signalListeners = process.listenerCount("SIGTERM");
  const running = worker.run();
  assert.equal(process.listenerCount("SIGTERM"), signalListeners);
  await cluster.client(patient).submit("hold");
  await until(() => job);
  await Promise.all([cluster.stop(), cluster.stop(), running]);
  assert.ok(job.signal.aborted);
  assert.equal(await isListening(cluster.url), false);
  assert.throws(() => cluster.client(), /was stopped/);
});

for (const [ending, end] of Object.entries({
  exits: (owner) => owner.stdin.end(),
  "is killed": (owner) => owner.kill("SIGKILL"),
})) {
  scenario(`a cluster leaves nothing behind when its owner ${ending}`, async ({ start }) => {
    const home = mkdtempSync(join(root, "home-"));
    const context = join(home, "context.json");
    writeFileSync(context, "the user's");
    const env = { HOME: home, TMPDIR: home, XDG_STATE_HOME: home, QUORATE_CONTEXT: context };
    const owner = start("cluster-owner.js", { ...env, XDG_CACHE_HOME: join(root, "cache") });
    const [url] = await once(createInterface(owner.stdout), "line");
    assert.ok(await isListening(url));
    assert.equal(readdirSync(home).length, 2);
    assert.equal(readFileSync(context, "utf8"), "the user's");
    end(owner);
    await owner.closed;
    await until(() => readdirSync(home).join() === "context.json");
    assert.equal(await isListening(url), false);
  });
}

test("deploy passes its settings, and rejects with the message of the CLI", async () => {
  const cluster = await LocalCluster.start(patient);
  try {
    const settings = { env: { A: "b=c" }, secrets: { KEY: "k" }, http: ["127.0.0.1:9"] };
    settings.tcp = ["db.test:1"];
    await cluster.deploy("dev-echo", { name: "parrot", flags: ["-c", "parrot"], ...settings });
    assert.equal((await cluster.client(patient).call("parrot", "a")).text, "a");

    const headers = { authorization: `Bearer ${cluster.token}` };
    const response = await fetch(`${cluster.url}/v1/deployments/parrot`, { headers });
    const { spec } = await response.json();
    assert.deepEqual([spec.env, spec.secrets, spec.http], [settings.env, ["KEY"], settings.http]);
    assert.deepEqual(spec.tcp, settings.tcp);

    await assert.rejects(cluster.deploy("absent.ts"), /absent\.ts/);
    await assert.rejects(cluster.deploy("dev-echo", { http: "a" }), /`http` must be an array/);
  } finally {
    await cluster.stop();
  }
});

test("a program that starts no cluster is reported", async () => {
  const script = (name, text) => {
    writeFileSync(join(root, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
    return join(root, name);
  };
  for (const [binary, message] of [
    [join(root, "missing"), /missing did not start a cluster; .*QUORATE_BIN/],
    [script("failing", "echo no space left >&2; exit 1"), /\nno space left$/],
  ]) {
    await assert.rejects(LocalCluster.start({ binary, ...patient }), { kind: "config", message });
  }
  const binary = script("silent", "exec sleep 600");
  await assert.rejects(LocalCluster.start({ binary, timeoutMs: 50 }), TimedOutError);
});
