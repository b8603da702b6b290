// The replay engine does no I/O of its own. These tests need no cluster.
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { posix } from "node:path";
import { test } from "node:test";

import { ConflictError, Job } from "quorate";

import { internal, LIBRARY } from "./internals.js";

const { Engine } = await internal("workflow/engine.js");
const { FailureMode } = await internal("workflow/failure-mode.js");
const { Scope, Suspended } = await internal("workflow/scope.js");

/** The cluster's part for one turn, as far as these tests need it. */
class MemoryHost {
  entries = new Map();
  /** The stored events. */
  events = [];
  state = new Map();
  blobs = [];
  /** The token of the current lease, if there is one. */
  token;
  onPublished = () => undefined;
  #seq = 0;

  async readJournal(_lease, after) {
    const entries = [...this.entries.values()].filter(({ seq }) => seq > after);
    return { entries: entries.sort((one, other) => one.seq - other.seq), more: false };
  }

  async writeJournal(lease, { after, entries, events = [], suspend }) {
    await this.checkLease(lease);

    for (const { name, value, sleep_ms } of entries) {
      const seq = ++this.#seq;
      const fields = sleep_ms ? { kind: "sleep" } : { kind: "step", value, settled: seq };
      this.entries.set(name, { name, seq, created: seq, ...fields });
    }
    this.events.push(...events);
    if (suspend) this.token = undefined;

    return { ...(await this.readJournal(lease, after)), suspended: suspend !== undefined };
  }

  async readState(lease, { key }) {
    await this.checkLease(lease);
    return new Map([...this.state].filter(([name]) => key === undefined || name === key));
  }

  async publishEvents(lease, { events = [] }) {
    await this.checkLease(lease);
    events.forEach(({ data }) => this.onPublished(JSON.parse(data)));

    const outside = this.events.filter(({ in_step }) => !in_step);
    return { next: (events.at(-1)?.seq ?? 0) + 1, stored_outside_steps: outside.length };
  }

  async storeValue(data) {
    return { blob: String(this.blobs.push(data) - 1), size: data.byteLength };
  }

  async loadValue({ blob }) {
    return this.blobs[Number(blob)];
  }

  async checkLease({ token }) {
    if (token !== this.token) throw new ConflictError("the lease has ended", "conflict");
  }

  watchForCancel() {
    return () => undefined;
  }

  endSleep(name) {
    const seq = ++this.#seq;
    this.entries.set(name, { ...this.entries.get(name), seq, settled: seq });
  }
}

/** Runs one attempt on a new engine, so that only the host carries anything over. */
async function attempt(host, number, handler, settings = {}) {
  const job = new AbortController();
  const lease = {
    task: "t1",
    token: number,
    attempt: number,
    trace: "0",
    turn: { capability: "shop", session: "ada" },
    failureMode: new FailureMode(undefined, true),
    lose: (reason) => job.abort(reason),
    ...settings,
  };
  host.token = lease.token;

  const engine = new Engine(host, { warn: assert.fail, hasStalledSince: () => false });
  const scope = new Scope(engine, lease, job.signal);
  // The engine's timer for publishing does not keep a process alive. A worker's connections do.
  const keepAlive = setInterval(() => undefined, 60_000);
  try {
    const outcome = await scope.run(() => handler(scope.extend(new Job(new Uint8Array(), {}))));
    return { outcome, effects: await scope.effects() };
  } finally {
    clearInterval(keepAlive);
  }
}

const valuesOf = (events) => events.map(({ data }) => JSON.parse(data));

test("a workflow suspends and replays on a host in memory", { timeout: 60_000 }, async () => {
  const host = new MemoryHost();
  host.state.set("discount", { text: "2" });
  const published = new Promise((resolve) => {
    host.onPublished = (value) => value === "quoting" && resolve();
  });

  const ran = [];
  async function handler(job) {
    job.emit("started");
    const price = await job.step("quote", async () => {
      ran.push("quote");
      job.emit("quoting");
      await published;
      return 10;
    });

    await job.sleep("cool-off", 86_400_000);

    const discount = await job.state.get("discount");
    const paid = await job.step("pay", () => (ran.push("pay"), price - discount));
    job.state.set("paid", paid);
    job.emit("done");
    return paid;
  }

  const first = await attempt(host, 1, handler);
  assert.ok(first.outcome instanceof Suspended);
  assert.deepEqual(ran, ["quote"]);
  assert.deepEqual(valuesOf(host.events), ["started", "quoting"]);

  host.endSleep("cool-off");
  const { outcome, effects } = await attempt(host, 2, handler);
  assert.equal(outcome, 8);
  assert.deepEqual(ran, ["quote", "pay"]);
  assert.deepEqual(valuesOf([...host.events, ...effects.events]), ["started", "quoting", "done"]);
  assert.deepEqual(effects.state, { paid: { base64: btoa("8") }, "$types/paid": null });

  // Notes describe the events, and on a slow machine also a running step.
  const names = [...host.entries.keys()].filter((name) => !/^\$(running|events)\//.test(name));
  assert.deepEqual(names, ["quote", "cool-off", "pay"]);
});

test("a sandbox notes a run's first step before it starts", { timeout: 60_000 }, async () => {
  const host = new MemoryHost();
  const running = () => [...host.entries.keys()].filter((name) => name.startsWith("$running/"));
  const handler = async (job) => [await job.step("first", running), await job.step("next", running)];

  const { outcome } = await attempt(host, 1, handler, { notesFirstStep: true });
  assert.deepEqual(outcome, [["$running/first"], ["$running/first"]]);
});

test("the engine gives up a lease that its host refuses", { timeout: 60_000 }, async () => {
  const host = new MemoryHost();
  const handler = (job) => job.step("late", () => void (host.token = undefined));

  await assert.rejects(attempt(host, 1, handler), ConflictError);
  assert.equal(host.entries.size, 0);
});

const IMPORT = /^(?:import|(?:import|export|\}).* from) "(.+)";$/gm;
const GLOBAL_IO = /\b(process|console)\.\w|(?<![#\w])(fetch|import|require)\(/;

/** The code of a compiled module, without its comments. */
function codeOf(module) {
  const source = readFileSync(new URL(module, LIBRARY), "utf8");
  return source.replace(/^\s*(\/\*[^]*?\*\/|\/\/.*)/gm, "");
}

/** Each module that `roots` load, directly or indirectly, with the modules that import it. */
function importGraph(roots) {
  const importers = new Map(roots.map((root) => [root, []]));
  for (const module of importers.keys()) {
    if (!module.endsWith(".js")) continue;

    for (const [, name] of codeOf(module).matchAll(IMPORT)) {
      const imported = name.startsWith(".") ? posix.join(posix.dirname(module), name) : name;
      importers.set(imported, [...(importers.get(imported) ?? []), module]);
    }
  }
  return importers;
}

test("the engine imports nothing that does I/O", () => {
  const files = readdirSync(new URL("workflow", LIBRARY)).filter((file) => file.endsWith(".js"));
  const graph = importGraph(files.map((file) => `workflow/${file}`));
  for (const part of ["events/emitter.js", "events/publisher.js", "session/state.js"]) {
    assert.ok(graph.has(part), part);
  }

  // A sandbox has to provide these. The engine uses only their pure functions.
  const builtIns = ["node:async_hooks", "node:crypto", "node:events", "node:util"];
  for (const [module, importers] of graph) {
    const isOwn = module.endsWith(".js");
    const sendsRequests = /^(worker|client|transport)\b/.test(module);
    const isAllowed = isOwn ? !sendsRequests : builtIns.includes(module);
    assert.ok(isAllowed, `${module} is imported by ${importers.join(", ")}`);
  }
  assert.deepEqual(graph.get("node:async_hooks"), ["async-context.js"]);

  // Globals need no import.
  const own = [...graph.keys()].filter((module) => module.endsWith(".js"));
  assert.deepEqual(own.filter((module) => GLOBAL_IO.test(codeOf(module))), []);
});
