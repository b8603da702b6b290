// The worker core, which runs as WebAssembly on a thread of its own.
import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { cp } from "node:fs/promises";

import { internal, LIBRARY } from "./internals.js";
import { project } from "./projects.js";
import { cluster, gate, patient, scenario, until } from "./support.js";

scenario("a step that blocks the event loop for 13 s runs once", async ({ client, start }) => {
  const app = project({
    "worker.js": `
      import { execSync } from "node:child_process";
      import { Worker } from "quorate";

      let runs = 0;
      const pay = () => (execSync("sleep 13"), ++runs);
      await new Worker().task("pay", (job) => job.step("pay", pay)).run();`,
  });
  start(app.path("worker.js"));

  // The lease would end after ten seconds without a renewal.
  const id = await client.submit("pay");
  assert.equal((await client.result(id, patient)).json(), 1);
  assert.equal((await client.task(id)).attempts, 1);
});

scenario("a crash of the core fails the worker, and writes nothing more", async (context) => {
  const { client, settings } = context;
  const { Outbox } = await internal("core/outbox.js");
  const started = gate();
  const crashed = gate();
  const pay = (job) => job.step("pay", () => (started.open(job.signal), crashed.opened));
  const worker = cluster.worker(settings).task("pay", pay);
  const running = worker.run({ handleSignals: false });

  const id = await client.submit("pay");
  const signal = await started.opened;

  // No command of the library has such a job, so the core cannot read the batch.
  const { send } = Outbox.prototype;
  Outbox.prototype.send = function (_job, command) {
    Outbox.prototype.send = send;
    send.call(this, "no number", command);
  };
  worker.stop();
  crashed.open();

  await assert.rejects(running, /the worker's core has crashed: ./);
  assert.ok(signal.aborted);
  assert.ok(!(await client.journal(id)).some(({ name }) => name === "pay"));
});

scenario("a program that only uses `Client` loads no core", async ({ start }) => {
  const app = project({
    "main.js": `
      import { Client } from "./library/index.js";
      await new Client().queues();`,
  });
  await cp(LIBRARY, app.path("library"), { recursive: true });
  rmSync(app.path("library/core/embedded.js"));

  const program = start(app.path("main.js"));
  assert.equal(await program.closed, 0, program.log);
});

scenario("text with an unpaired surrogate reaches the core", async ({ client, serve }) => {
  const refuse = () => Promise.reject(Object.assign(new Error("\ud800"), { path: "\\ud800\udc00" }));
  serve({ odd: (job) => job.step("\ud800", refuse).catch(() => job.step("next", () => "done")) });
  assert.equal((await client.run("odd", "", patient)).text, "done");
});

scenario("a step's error may have a deeply nested field", async ({ client, serve }) => {
  const deep = JSON.parse("[".repeat(200) + "]".repeat(200));
  const refuse = () => Promise.reject(Object.assign(new Error("no"), { deep }));
  serve({ odd: (job) => job.step("odd", refuse).catch(() => job.step("next", () => "done")) });
  assert.equal((await client.run("odd", "", patient)).text, "done");
});

scenario("a job that has ended while the thread was blocked begins no step", async () => {
  const { Dispatcher } = await internal("worker/dispatcher.js");
  const batch = (...news) => ({ messages: JSON.stringify(news), data: new Uint8Array() });
  const start = (job) => ({ type: "start", job, id: `t${job}`, capability: "a", input: [0, 0], token: 1 });
  const stop = (job) => ({ type: "stop", job, is_cancelled: true });

  const ran = [];
  const handler = (job) => (ran.push(job.id), job.step("pay", () => ran.push("pay")));
  const handlers = new Map([["a", { handler, stepRetries: 0 }]]);
  const ended = [];
  function send({ messages }) {
    for (const [job, command] of JSON.parse(messages)) if (command === "end") ended.push(job);
  }
  const dispatcher = new Dispatcher({ send }, { handlers, logger: console, urls: [] });

  dispatcher.onNews([batch(start(1))]);
  dispatcher.onNews([batch({ type: "try", job: 1, step: 0, try: 1 }, start(2)), batch(stop(1), stop(2))]);
  await until(() => ended.length === 2);
  assert.deepEqual(ran, ["t1"]);
});
