// A worker yields to a newer one of its name, and to that of its reloaded module.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

import { Worker } from "quorate";

import { project } from "./projects.js";
import { cluster, gate, patient, range, scenario, until } from "./support.js";

/** Gives modules a function that runs a worker. `workers` lists them, with whether they still run. */
function starter(settings) {
  const workers = [];
  const options = { ...settings, url: cluster.url, token: cluster.token, logger: { warn() {} } };
  function start(handler, more) {
    const worker = new Worker({ ...options, ...more }).task("which", handler);
    const entry = { worker, isRunning: true };
    entry.ended = worker.run({ handleSignals: false }).then(() => (entry.isRunning = false));
    workers.push(entry);
  }
  const stopAll = () => Promise.all(workers.map(({ worker, ended }) => (worker.stop(), ended)));
  return { start, workers, stopAll };
}

const require = createRequire(import.meta.url);
let imports = 0;

/** The ways in which development servers evaluate a module again. */
const LOADERS = {
  "worker.mjs": (path) => import(`${pathToFileURL(path)}?v=${++imports}`),
  "worker.cjs": async (path) => (delete require.cache[require.resolve(path)], require(path)),
};

for (const [file, load] of Object.entries(LOADERS)) {
  for (const name of [undefined, "named"]) {
    scenario(`a reload of ${file} replaces its ${name ?? "unnamed"} worker`, async (context) => {
      const { client, settings } = context;
      const { start, workers, stopAll } = starter(settings);
      globalThis.application = { start, name, text: "old" };
      const { path } = project({
        [file]: "const { start, name, text } = application; start(() => text, { name });",
      });

      try {
        await load(path(file));
        assert.equal((await client.run("which", "", patient)).text, "old");
        globalThis.application.text = "new";
        await load(path(file));

        await until(() => !workers[0].isRunning);
        const results = await Promise.all(range(8).map(() => client.run("which", "", patient)));
        assert.deepEqual(new Set(results.map(({ text }) => text)), new Set(["new"]));
        assert.ok(workers[1].isRunning);
      } finally {
        await stopAll();
      }
    });
  }
}

scenario("a reload lets the running step finish once", async ({ client, settings }) => {
  const { start, stopAll } = starter(settings);
  const [started, finished] = [gate(), gate()];
  let charges = 0;
  const charge = () => (charges++, started.open(), finished.opened);
  globalThis.application = { start, charge, text: "old" };
  const { path } = project({
    "worker.mjs": `
      const { start, charge, text } = application;
      const order = async (job) => (await job.step("charge", charge), job.step("ship", () => text));
      start(order, { name: "named" });`,
  });

  try {
    await LOADERS["worker.mjs"](path("worker.mjs"));
    const id = await client.submit("which");
    await started.opened;
    globalThis.application.text = "new";
    await LOADERS["worker.mjs"](path("worker.mjs"));

    // The step outlasts the time in which the new worker could have registered.
    const isNoted = ({ name }) => name === "$running/charge";
    await until(async () => (await client.journal(id)).some(isNoted));
    finished.open();
    assert.deepEqual([(await client.result(id, patient)).text, charges], ["new", 1]);
  } finally {
    finished.open();
    await stopAll();
  }
});

scenario("workers that a program makes on purpose all run", async ({ client, settings }) => {
  const { start, workers, stopAll } = starter(settings);
  globalThis.application = { start };
  const loop = "for (const n of [1, 2]) application.start(() => n);";
  const { path } = project({
    "worker.mjs": `${loop} for (const n of [3, 4]) application.start(() => n), await null;`,
    "worker.cjs": loop,
  });

  try {
    for (const [file, load] of Object.entries(LOADERS)) await load(path(file));
    await until(async () => (await client.agents()).length === 6);
    assert.deepEqual(workers.map(({ isRunning }) => isRunning), Array(6).fill(true));
  } finally {
    await stopAll();
  }
});

scenario("a worker yields to a newer registration of its name", async ({ client, settings }) => {
  const { start, workers, stopAll } = starter(settings);
  try {
    start(() => "old", { name: "named" });
    assert.equal((await client.run("which", "", patient)).text, "old");
    const [{ incarnation }] = await client.agents();

    start(() => "new", { name: "named" });
    await until(() => !workers[0].isRunning);
    assert.equal((await client.run("which", "", patient)).text, "new");
    assert.equal((await client.agents())[0].incarnation, incarnation + 1);
  } finally {
    await stopAll();
  }
});

scenario("a worker that was retired registers again", async ({ client, serve }) => {
  serve({ which: () => "same" });
  const [{ id, incarnation }] = await until(async () => {
    const agents = await client.agents();
    return agents.length > 0 && agents;
  });
  await client.request("DELETE", `/v1/agents/${id}`, undefined, { incarnation });
  assert.equal((await client.run("which", "", patient)).text, "same");
});
