// Evaluates the user's source, and takes the worker that it runs.

import * as quorate from "../library/index.ts";
import { hosting } from "../library/worker/hosting.ts";
import { containStrays, currentJobId, currentOrigin } from "../library/worker/strays.ts";
import { requestOrigin } from "../target/runtime/starlingmonkey/exchange.js";
import { HostedCore } from "./core.js";
import { isRefusal } from "./errors.js";
import { labelLines } from "./log.js";
import { loader, provided } from "./modules.js";

provided.quorate = quorate;
labelLines(currentJobId);
requestOrigin.current = currentOrigin;

function crash(error) {
  console.error("Uncaught", error);
  process.exit(1);
}

// A package may begin to prepare a part, such as a WebAssembly module, that the program never uses.
function onUncaught(error, origin) {
  if (origin === "unhandledRejection" && isRefusal(error)) console.warn(error);
  else crash(error);
}

export async function loadWorker() {
  process.argv.push(`/app/${process.env.QUORATE_ENTRY}`);
  process.on("uncaughtException", onUncaught);
  const { handlers, options } = await new Promise((resolve) => {
    // A hosted worker never stops, so the code after `await worker.run()` does not run.
    hosting.serve = (definition) => new Promise(() => resolve(definition));
    loader.run("/app/worker.js").catch(crash);
  });
  process.off("uncaughtException", onUncaught);
  containStrays();

  return { core: new HostedCore(handlers, options.logger ?? console), capabilities: [...handlers.keys()] };
}
