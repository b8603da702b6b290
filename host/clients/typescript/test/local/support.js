// What the tests with a LocalCluster share.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer, request as forward } from "node:http";
import { after, test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { LocalCluster } from "quorate/testing";

import { relayStream } from "./relay.js";

export const patient = { timeoutMs: 120_000 };
/** Makes a run pause after few attempts, so that skipping its ten minutes takes few requests. */
export const fewRetries = { backoffMs: 300_000, backoffMaxMs: 300_000 };
export const range = (count) => [...Array(count).keys()];
export const problem = (kind, status) => {
  return { type: `urn:quorate:problem:${kind}`, title: kind, status, detail: kind, next: "" };
};
export const next = async (iterator) => (await iterator.next()).value;

/** Makes `serve` register a handler with `worker.session`. */
export const turns = (handler, options) => ({ session: [handler, options] });

export function fail(error) {
  throw error;
}

/** A promise with its `resolve`, by which a test tells a step when to end. */
export function gate() {
  let open;
  const opened = new Promise((resolve) => (open = resolve));
  return { open, opened };
}

/** A Standard Schema that converts each field. A converter refuses a value by throwing. */
export function schemaOf(converters) {
  function validate(input) {
    const value = {};
    for (const [key, convert] of Object.entries(converters)) {
      try {
        value[key] = convert(input?.[key]);
      } catch ({ message }) {
        return { issues: [{ message, path: [{ key }] }] };
      }
    }
    return { value };
  }
  return { "~standard": { version: 1, vendor: "test", validate } };
}

export async function all(iterable) {
  const items = [];
  for await (const item of iterable) items.push(item);
  return items;
}

export async function until(condition) {
  const deadline = Date.now() + patient.timeoutMs;
  for (; Date.now() < deadline; await setTimeout(20)) {
    const value = await condition();
    if (value) return value;
  }
  assert.fail("the condition did not become true");
}

/** Waits until a task is suspended on the entry `name`. */
export const waiting = (client, id, name) =>
  until(async () => (await client.task(id)).waiting?.on.includes(name));

/** Sends a signal once the task is suspended on it, so that the handler has to replay. */
export async function wake(client, id, name, value) {
  await waiting(client, id, name);
  await client.signal(id, name, value);
}

/** Waits until a run has paused, and returns its task. */
export const paused = (client, id) =>
  until(async () => {
    const task = await client.task(id);
    return task.run?.paused && task;
  });

/** Waits until a run has paused or ended, and returns its task. */
export const halted = (client, id) =>
  until(async () => {
    const task = await client.task(id);
    return (task.run?.paused || task.finished) && task;
  });

/** `paused`, or else the task's state. */
export const statusOf = ({ run, state }) => (run?.paused ? "paused" : state);

/** Returns the process warnings that `body` causes. It gets the list, which grows meanwhile. */
export async function warningsOf(body) {
  const texts = [];
  const listener = ({ name, message }) => name === "QuorateWarning" && texts.push(message);
  process.on("warning", listener);
  try {
    await body(texts);
    await setImmediate();
  } finally {
    process.off("warning", listener);
  }
  return texts;
}

/** The values that a reader of a task's events keeps. */
export async function shown(client, id) {
  const events = await all(client.events(id));
  const drops = events.filter(({ kind }) => kind === "drop");
  const isKept = ({ kind, offset }) => kind === "data" && !drops.some((it) => it.drops(offset));
  return events.filter(isKept).map((event) => event.json());
}

export const cluster = await LocalCluster.start(patient);
after(() => cluster.stop());

/** Answers a proxy's request as a node that refuses it. */
export const refuse = (response, kind, status) =>
  response.writeHead(status).end(JSON.stringify(problem(kind, status)));

/** Passes a proxy's request to the node, and reads the whole answer. `send` passes that on. */
export async function buffered({ method, url, headers }, body) {
  const host = new URL(cluster.url).host;
  const upstream = forward(cluster.url + url, { method, headers: { ...headers, host } });
  const [answer] = await once(upstream.end(body), "response");
  const text = Buffer.concat(await all(answer)).toString();
  return { text, send: (response) => response.writeHead(answer.statusCode, answer.headers).end(text) };
}

let scenarios = 0;

/** A test with a namespace of its own. Its workers, processes and proxies end with it. */
export function scenario(title, body) {
  const settings = { ...patient, namespace: `n${++scenarios}` };
  test(title, { timeout: 300_000 }, async (t) => {
    const warnings = [];
    const stoppers = [];
    const closers = [];
    // A worker that has lost its proxy is slow to stop.
    t.after(async () => {
      await Promise.all(stoppers.map((stop) => stop())).finally(() => closers.forEach((close) => close()));
    });

    /** Runs a worker in this process. A handler with options is given as a pair. */
    function serve(handlers, options = {}) {
      const logger = { warn: (message) => warnings.push(message) };
      const worker = cluster.worker({ ...settings, logger, drainTimeoutMs: 0, ...options });
      for (const [capability, handler] of Object.entries(handlers)) {
        if (handler.session) worker.session(capability, ...handler.session);
        else worker.task(capability, ...[handler].flat());
      }
      const running = worker.run();
      const stop = () => (worker.stop(), running);
      stoppers.push(stop);
      return { name: worker.name, stop, reportMetrics: (metrics) => worker.reportMetrics(metrics) };
    }

    /** Runs a program of this folder, which finds the cluster through its variables. */
    function start(file, env = {}) {
      const own = { QUORATE_URL: cluster.url, QUORATE_TOKEN: cluster.token, ...env };
      const child = spawn(process.execPath, [fileURLToPath(new URL(file, import.meta.url))], {
        env: { ...process.env, QUORATE_NAMESPACE: settings.namespace, ...own },
      });
      t.after(() => child.kill("SIGKILL"));
      const closed = once(child, "close").then(([code]) => code);
      const started = Object.assign(child, { closed, log: "" });
      child.stderr.setEncoding("utf8").on("data", (text) => (started.log += text));
      return started;
    }

    /**
     * A proxy for the node. `intercept(request, response, body)` returns true if it has answered.
     * Like nginx, it drops an upgrade, unless it has listeners for the `frames` of a stream.
     */
    async function proxy(intercept = () => false, { frames, ...options } = {}) {
      const streams = new Set();
      const server = createServer(async (request, response) => {
        delete request.headers.upgrade;
        delete request.headers.connection;
        const body = Buffer.concat(await all(request));
        if (await intercept(request, response, body)) return;
        const { method, url } = request;
        const headers = { ...request.headers, host: new URL(cluster.url).host };
        const upstream = forward(cluster.url + url, { method, headers }, (answer) => {
          response.writeHead(answer.statusCode, answer.headers).flushHeaders();
          answer.on("error", () => response.destroy()).pipe(response);
        });
        upstream.on("error", () => response.destroy()).end(body);
        response.on("close", () => response.writableFinished || upstream.destroy());
      });
      if (frames) {
        server.on("upgrade", (request, socket) => {
          streams.add(socket);
          void relayStream(cluster.url, request, socket, frames);
        });
      }
      await once(server.listen(0, "127.0.0.1"), "listening");

      function cut() {
        server.closeAllConnections();
        for (const socket of streams) socket.destroy();
      }
      const close = () => (server.close(), cut());
      closers.push(close);
      const url = `http://127.0.0.1:${server.address().port}`;
      const client = cluster.client({ ...settings, url, ...options });
      return { client, url, cut, close };
    }

    /** A proxy for a worker's stream. `relayStream` describes the listeners. */
    const relay = (onRequest, onFrame) => proxy(undefined, { frames: { onRequest, onFrame } });

    const skipTime = (ms) => cluster.skipTime(ms, { namespace: settings.namespace });
    const client = cluster.client(settings);
    await body({ client, serve, start, proxy, relay, warnings, settings, skipTime, mock: t.mock });
  });
}
