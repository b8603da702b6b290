// A worker without a `version` has a hash of the application's code.
import assert from "node:assert/strict";
import { pathToFileURL } from "node:url";

import { project } from "./projects.js";
import { cluster, gate, patient, scenario, until, waiting, wake } from "./support.js";

const FILES = {
  "worker.js": `
    import { Worker } from "quorate";
    import { order } from "./orders/index.js";
    export const create = (options) => new Worker(options).task("order", order);`,
  "orders/index.js": `
    import { fee } from "../fees.js";
    import "package";
    import "workspace/tax";
    // import { rate } from "@/rates";
    export const order = async (job) => fee + (await import(\`./kinds/\${job.text}.js\`)).price;`,
  "orders/kinds/book.js": "export const price = 10;",
  "fees.js": "export const fee = 1;",
  "unused.js": "",
  "tsconfig.json": '{ /* aliases */ "compilerOptions": { "paths": { "@/*": ["./src/*"], } } }',
  "src/rates.ts": "export const rate: number = 1;",
  "node_modules/package/index.js": "",
  "node_modules/workspace": { link: "../packages/workspace" },
  "packages/workspace/package.json": '{"type": "module", "exports": {"./*": {"import": "./lib/*.js"}}}',
  "packages/workspace/lib/tax.js": "",
};

scenario("the default version follows the application's code alone", async ({ client, settings }) => {
  async function versionWith(changes) {
    const { path } = project({ ...FILES, ...changes });
    const { create } = await import(pathToFileURL(path("worker.js")));
    const worker = create({ ...settings, url: cluster.url, token: cluster.token });
    const running = worker.run({ handleSignals: false });
    const isThis = ({ spec }) => spec.name === worker.name;
    const { version } = await until(async () => (await client.agents()).find(isThis));
    worker.stop();
    await running;
    return version;
  }
  const versionAfterEditing = (file) => versionWith({ [file]: `${FILES[file]}\n// edited` });

  const version = await versionWith({});
  assert.match(String(version), /^[\da-f]{12}$/);
  for (const file of ["unused.js", "node_modules/package/index.js"]) {
    assert.equal(await versionAfterEditing(file), version, file);
  }

  const imported = ["orders/index.js", "orders/kinds/book.js", "fees.js", "src/rates.ts"];
  for (const file of ["worker.js", ...imported, "packages/workspace/lib/tax.js"]) {
    assert.notEqual(await versionAfterEditing(file), version, file);
  }
});

scenario("old and new code run side by side without a version", async ({ client, serve }) => {
  const effects = [];
  const pay = (job, name) => job.step(name, () => effects.push(name));
  const before = async (job) => (await pay(job, "charge"), job.waitForSignal("go"));
  const after = async (job) => (await pay(job, "pay"), job.waitForSignal("go"));
  const [busy, freed] = [gate(), gate()];

  serve({ order: before, hold: () => (busy.open(), freed.opened) });
  const old = await client.submit("order");
  await waiting(client, old, "go");
  await client.submit("hold");
  await busy.opened;

  // Only the new code has a free slot, and it gets to a later task while the old run is due.
  serve({ order: after });
  await client.signal(old, "go");
  const recent = await client.submit("order");
  await wake(client, recent, "go");
  freed.open();

  for (const id of [old, recent]) {
    const { state, attempts } = await client.wait(id, patient);
    assert.deepEqual([state, attempts], ["completed", 2]);
  }
  assert.deepEqual(effects, ["charge", "pay"]);
});
