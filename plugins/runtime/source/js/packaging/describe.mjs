// Runs the user's code in this process until it calls `run`, and describes its worker.

import fs from "node:fs";
import path from "node:path";
import { setImmediate } from "node:timers/promises";
import { runInThisContext } from "node:vm";

import { originIn, TABLES } from "../guest/lines.js";
import { Loader } from "../guest/loader.js";
import { offline } from "./library.mjs";
import { SNAPSHOT_MODULES } from "./modules.mjs";
import { Refusal } from "./refusal.mjs";
import { handleFor } from "./tcp.mjs";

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

// The modules of the snapshot are those of this Node.js. The others are the sandbox's, so whatever they
// refuse while the code loads is refused here.
async function loaderFor({ folders, library, shapes, tcp }, isLoading) {
  const engine = { Exchange: function () { offline(); }, subtle: crypto.subtle };
  const provided = { quorate: library.quorate, engine, "net/handle": { Handle: handleFor(tcp, isLoading) } };
  for (const name of SNAPSHOT_MODULES) provided[name] = await import(name);

  function readFile(place) {
    const [, folder, ...names] = place.split("/");
    const file = folders[folder] && path.join(folders[folder], ...names);
    return file && fs.existsSync(file) ? fs.readFileSync(file) : undefined;
  }

  return new Loader({ provided, shapes, readFile, evaluate: runInThisContext });
}

function withOwnLines(error, loader) {
  if (!(error instanceof Error)) return `the code threw ${String(error)}`;

  const frames = [...String(error.stack).matchAll(/^ {4}at (?:(.*) \()?(\w+\.js):(\d+):(\d+)/gm)].flatMap(([, name, script, line, column]) => {
    const origin = Object.hasOwn(TABLES, script) && originIn(loader.readJson(TABLES[script]), Number(line), Number(column));
    const isNamed = /^(new )?[\w.]+$/.test(name ?? "");
    return origin ? [`    at ${isNamed ? name : "<anonymous>"} (${origin.file}:${origin.line})`] : [];
  });
  return [error, ...frames].join("\n");
}

async function collectWorkers(name, surroundings) {
  const { hosting } = surroundings.library;
  const workers = [];
  const loader = await loaderFor(surroundings, () => workers.length === 0);

  await import("../guest/reflection.js");
  // The bundler's frames lie between those of the user's files.
  Error.stackTraceLimit = 30;
  Object.assign(process.env, surroundings.variables);
  process.argv = ["node", `/app/${name}`];
  process.env.QUORATE_URL = "http://quorate.internal";
  globalThis.fetch = async () => offline();

  await new Promise((resolve, reject) => {
    const fail = (error) => reject(new Refusal(`cannot load ${name}: ${withOwnLines(error, loader)}`));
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
    loader.run("/app/worker.js").catch(fail);
  });
  return workers;
}

/**
 * Returns the description of the worker that the file `name` runs. `surroundings` has the `folders` behind
 * /app and /quorate, the `library`, the `shapes` of Node.js, and the deployment's `variables` and `tcp` rules.
 */
export async function describeWorker(name, surroundings) {
  const workers = await collectWorkers(name, surroundings);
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
