// The loader, with the modules that are in the snapshot. packaging/modules.mjs finds them in node/.

import * as asyncHooks from "../node/async_hooks.js";
import * as buffer from "../node/buffer.js";
import * as console from "../node/console.js";
import * as events from "../node/events.js";
import * as process from "../node/process.js";
import * as timers from "../node/timers.js";
import * as timersPromises from "../node/timers/promises.js";
import * as util from "../node/util.js";
import { Exchange } from "../target/runtime/starlingmonkey/exchange.js";
import { refusal } from "./errors.js";
import { Loader } from "./loader.js";
import { shapes } from "./namespaces.js";
import { readFile } from "./sandbox.js";
import * as tcp from "./tcp.js";
import { addPropertyTables } from "./unicode.js";

export const provided = {
  "node:async_hooks": asyncHooks,
  "node:buffer": buffer,
  "node:console": console,
  "node:events": events,
  "node:process": process,
  "node:timers": timers,
  "node:timers/promises": timersPromises,
  "node:util": util,
  engine: { Exchange, subtle: crypto.subtle, tcp },
};

function evaluate(text) {
  try {
    const script = (0, eval)(text);
    addPropertyTables(script.properties);
    return script;
  } catch (error) {
    // The engine throws these words, and no `Error`.
    if (error !== "out of memory") throw error;
    throw refusal(`the memory to load ${Math.ceil(text.length / 1e6)} MB of code`, "raise the deployment's --memory, or import fewer packages");
  }
}

export const loader = new Loader({ provided, shapes: shapes.modules, readFile, evaluate });
