// A `quorate dev` cluster in a temporary folder, and a client of its API.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const BINARY =
  process.env.QUORATE_BIN ?? fileURLToPath(new URL("../../target/debug/quorate", import.meta.url));

/** The limit of every wait. Only a failing test reaches it. */
export const WAIT_MS = 90_000;

/** Calls `attempt` until it returns a value. */
export async function until(what, attempt) {
  for (const deadline = Date.now() + WAIT_MS; Date.now() < deadline; await sleep(100)) {
    const value = await attempt();
    if (value) return value;
  }
  assert.fail(`${what}: not within ${WAIT_MS} ms`);
}

const SHOWS_ERRORS = ["ignore", "pipe", "inherit"];

/** Returns the line that a process prints once it is ready. */
async function firstLine(child, name) {
  const lines = createInterface(child.stdout);
  const [line] = await Promise.race([once(lines, "line"), once(child, "exit")]);
  assert.equal(typeof line, "string", `${name} exited with ${line} before it was ready`);
  return line;
}

export async function startCluster(nodes) {
  const home = mkdtempSync(join(tmpdir(), "quorate-browser-"));
  const env = { PATH: process.env.PATH, HOME: home, XDG_CONFIG_HOME: home, XDG_STATE_HOME: home };
  const args = ["dev", "--nodes", `${nodes}`, "--data", join(home, "data"), "-o", "jsonl"];
  const dev = spawn(BINARY, args, { env, stdio: SHOWS_ERRORS });
  const exited = once(dev, "exit");
  const { urls, token, dashboard } = JSON.parse(await firstLine(dev, "`quorate dev`"));
  const admin = { authorization: `Bearer ${token}`, "content-type": "application/json" };

  /** Sends a request as the admin, and returns its JSON. Retries while the node is unavailable. */
  async function request(method, path, body) {
    const headers = {
      ...admin,
      "quorate-deadline-ms": `${WAIT_MS / 2}`,
      ...(method !== "GET" && { "idempotency-key": body?.idempotency_key ?? randomUUID() }),
    };
    const options = { method, headers, body: Buffer.isBuffer(body) ? body : JSON.stringify(body) };
    const response = await until(`${method} ${path}`, async () => {
      // The node may close an idle connection just as it is reused.
      const response = await fetch(urls[0] + path, options).catch(() => null);
      return response && ![429, 503, 504].includes(response.status) && response;
    });
    const text = await response.text();
    assert.ok(response.ok, `${method} ${path}: ${text}`);
    return text && JSON.parse(text);
  }

  /** Calls an agent as the admin, and returns the reply's text. */
  async function call(capability) {
    const options = { method: "POST", headers: admin, body: "{}" };
    return (await fetch(`${urls[0]}/v1/call/${capability}`, options)).text();
  }

  const heartbeats = [];

  /** Registers an external worker. `lease` waits for its next task, while it holds no other. */
  async function worker(registration) {
    const { id, incarnation } = await request("POST", "/v1/agents", { slots: 1, ...registration });
    const heartbeat = { method: "POST", headers: admin, body: JSON.stringify({ incarnation }) };
    const beat = () =>
      fetch(`${urls[0]}/v1/agents/${id}/heartbeat`, heartbeat)
        .then((it) => it.text())
        .catch(() => {});
    heartbeats.push(setInterval(beat, 1000));
    const poll = { incarnation, wait_ms: 5000, holding: [] };
    const next = async () => (await request("POST", `/v1/agents/${id}/leases`, poll)).leases[0];
    return { id, incarnation, lease: async () => (await until("a lease", next)).lease };
  }

  /** Sends a request to /v1/http as the admin, and returns the response's status. */
  async function passThrough(path) {
    const response = await fetch(`${urls[0]}/v1/http/${path}`, { headers: admin });
    await response.arrayBuffer();
    return response.status;
  }

  const children = [];
  const asAdmin = { env: { ...env, QUORATE_URL: urls[0], QUORATE_TOKEN: token } };

  /** Runs `quorate agent proxy` with these arguments until the cluster stops. */
  function proxy(...args) {
    children.push(spawn(BINARY, ["agent", "proxy", ...args], { ...asAdmin, stdio: "ignore" }));
  }

  /** Starts a worker node in a process of its own, and returns that once the node serves. */
  async function joinWorkerNode(name) {
    const invite = ["cluster", "invite", "--role", "worker"];
    const { stdout } = await promisify(execFile)(BINARY, invite, asAdmin);

    const start = ["node", "start", "--dir", join(home, name), "--name", name];
    const addresses = ["--listen", "127.0.0.1:0", "--api-listen", "127.0.0.1:0"];
    const variables = { ...env, QUORATE_JOIN: stdout.trim() };
    const node = spawn(BINARY, [...start, ...addresses], { env: variables, stdio: SHOWS_ERRORS });
    children.push(node);

    await firstLine(node, "`quorate node start`");
    return node;
  }

  async function stop() {
    heartbeats.forEach(clearInterval);
    children.forEach((child) => child.kill("SIGKILL"));
    dev.kill("SIGTERM");
    await exited;
    rmSync(home, { recursive: true, force: true, maxRetries: 5 });
  }

  return { dashboard, request, call, passThrough, worker, proxy, joinWorkerNode, stop };
}
