// Runs the user's bundle in this process until it calls `run`, and describes its worker.

import { SourceMap } from "node:module";
import { setImmediate } from "node:timers/promises";
import { runInThisContext } from "node:vm";

import { NODE_MODULES } from "./imports.mjs";
import { offline } from "./library.mjs";
import { Refusal } from "./refusal.mjs";

// A timer keeps a program alive that will never call `run`.
const LOAD_MS_MAX = 30_000;

const OWN_CLUSTER = "the worker belongs to the cluster and the namespace of its deployment";
const WITHOUT_EFFECT = {
  url: OWN_CLUSTER,
  token: OWN_CLUSTER,
  tokenFile: OWN_CLUSTER,
  caCert: OWN_CLUSTER,
  namespace: OWN_CLUSTER,
  name: "name the deployment with --name",
  version: "each deployed source is a version of its own",
  calls: "a hosted worker always answers calls",
  standbyFor: "use --standby-for",
  metrics: "a hosted worker reports no metrics",
  drainTimeoutMs: "the node decides how long a drain takes",
};

function withOwnLines(error, map) {
  if (!(error instanceof Error)) return `the code threw ${String(error)}`;

  const sourceMap = new SourceMap(map);
  const frames = [...String(error.stack).matchAll(/^ {4}at (?:(.*) \()?worker\.js:(\d+):(\d+)/gm)].flatMap(([, name, line, column]) => {
    const { originalSource: file, originalLine } = sourceMap.findEntry(line - 1, column - 1);
    return file && !/^(sandbox|absent):|^</.test(file) ? [`    at ${!name || name.includes("$start") ? "<anonymous>" : name} (${file}:${originalLine + 1})`] : [];
  });
  return [error, ...frames].join("\n");
}

async function collectWorkers(name, { script, map }, { quorate, hosting }) {
  const modules = { quorate };
  for (const module of NODE_MODULES) modules[module] = await import(module);

  process.argv = ["node", `/app/${name}`];
  process.env.QUORATE_URL = "http://quorate.internal";
  globalThis.fetch = async () => offline();

  const workers = [];
  await new Promise((resolve, reject) => {
    const fail = (error) => reject(new Refusal(`cannot load ${name}: ${withOwnLines(error, map)}`));
    const giveUp = () => reject(new Refusal(`${name} does not run a worker; end it with \`await worker.run()\``));
    process.on("uncaughtException", fail).once("beforeExit", giveUp);
    setTimeout(giveUp, LOAD_MS_MAX).unref();
    process.exit = (code) => {
      const error = new Error(`the code called process.exit(${code ?? ""}) before run()`);
      fail(error);
      throw error;
    };

    // The pause lets a second worker show itself.
    hosting.serve = (worker) => new Promise(() => workers.push(worker) && setImmediate().then(resolve));
    runInThisContext(script, { filename: "worker.js" });
    globalThis[Symbol.for("quorate.bundle")].$start(modules).catch(fail);
  });
  return workers;
}

/** Returns the description of the worker that the file `name` runs. */
export async function describeWorker(name, bundled, library) {
  const workers = await collectWorkers(name, bundled, library);
  if (workers.length > 1) throw new Refusal(`${name} runs ${workers.length} workers; give each a file and a deployment of its own`);

  const [{ handlers, options, profile }] = workers;
  for (const [option, reason] of Object.entries(WITHOUT_EFFECT)) {
    const isSet = options[option] !== undefined && options[option] !== true;
    if (isSet) console.error(`warning: the Worker's option \`${option}\` has no effect in the sandbox: ${reason}`);
  }

  const capabilities = [...handlers.keys()];
  const having = (option) => capabilities.filter((capability) => handlers.get(capability).onFailure === option);
  const { queues, swarms, concurrency } = options;
  return { entry: name, capabilities, pausing: having("pause"), failing: having("fail"), queues, swarms, concurrency, ...profile };
}
