// Evaluates the user's bundle, and takes the worker that it runs.

import * as quorate from "../library/index.ts";
import { hosting } from "../library/worker/hosting.ts";
import { containStrays } from "../library/worker/strays.ts";
import { crash } from "../target/runtime/starlingmonkey/globals.js";
import { HostedCore } from "./core.js";
import { NODE_MODULES } from "./modules.js";
import { readFile } from "./sandbox.js";
import { addPropertyTables } from "./unicode.js";

// packaging/bundle.mjs describes the script.
function evaluate() {
  (0, eval)(readFile("worker.js"));
  const { properties, $start } = globalThis[Symbol.for("quorate.bundle")];
  addPropertyTables(properties);
  return $start({ ...NODE_MODULES, quorate });
}

export async function loadWorker() {
  process.argv = ["node", `/app/${process.env.QUORATE_ENTRY}`];
  process.on("uncaughtException", crash);
  const { handlers, options } = await new Promise((resolve) => {
    // A hosted worker never stops, so the code after `await worker.run()` does not run.
    hosting.serve = (definition) => new Promise(() => resolve(definition));
    evaluate().catch(crash);
  });
  process.off("uncaughtException", crash);
  containStrays();

  return { core: new HostedCore(handlers, options.logger ?? console), capabilities: [...handlers.keys()] };
}
