// Evaluates the user's bundle, and takes the worker that it runs.

import * as quorate from "../library/index.ts";
import { Handlers } from "../library/worker/handlers.ts";
import { hosting } from "../library/worker/hosting.ts";
import { redaction } from "../library/workflow/cause.ts";
import { Link } from "../library/worker/link.ts";
import { containStrays } from "../library/worker/strays.ts";
import { crash } from "../target/runtime/starlingmonkey/globals.js";
import { NODE_MODULES } from "./modules.js";
import { ask, readFile } from "./sandbox.js";
import { addPropertyTables } from "./unicode.js";

// The node renews the lease, so a blocked event loop does no harm.
const NO_STALLS = { since: () => false };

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
  redaction.apply = (cause) => ask("POST", "redact", Buffer.from(cause)).text;

  const client = new quorate.Client({ timeoutMs: options.timeoutMs });
  const link = new Link(client, NO_STALLS, options.logger ?? console, undefined, true);
  return { link, handlers: new Handlers(link, handlers), capabilities: [...handlers.keys()] };
}
