// Packages a worker for the interpreter. Runs in the entry's folder, with the build tools on NODE_PATH.
//
// usage: node package.mjs ENTRY OUT
//
// Reads OUT/request.json. Writes the source to OUT/app, and OUT/description.json, which names the
// interpreter and the packages' folder. After a failure, the description has only `watch`.

import fs from "node:fs";
import path from "node:path";

import { cachedValue, digestOfOwn, useCache, write } from "./packaging/cache.mjs";
import { describeWorker } from "./packaging/describe.mjs";
import { buildInterpreter } from "./packaging/interpreter.mjs";
import { buildLayer } from "./packaging/layer.mjs";
import { loadLibrary } from "./packaging/library.mjs";
import { bundlePackages } from "./packaging/packages.mjs";
import { Refusal } from "./packaging/refusal.mjs";
import { Resolver } from "./packaging/resolver.mjs";
import { nodeShapes } from "./packaging/shapes.mjs";
import { Source } from "./packaging/source.mjs";

const [entry, out] = process.argv.slice(2).map((given) => path.resolve(given));
const { cache, cwd, tcp, variables } = JSON.parse(fs.readFileSync(path.join(out, "request.json"), "utf8"));
// The user's code runs in this process, and gets another `process.exit`.
const exit = process.exit.bind(process);
const watched = new Set([entry, ...["package.json", "tsconfig.json"].map((file) => path.resolve(file)).filter(fs.existsSync)]);

async function packageWorker() {
  useCache(cache);
  const library = await loadLibrary();
  const shapes = await cachedValue("shapes", digestOfOwn("packaging/shapes.mjs"), () => nodeShapes().modules);
  const known = { quorate: Object.keys(library.quorate), shapes };

  const source = new Source(entry, new Resolver(entry, cwd, watched), known, watched);
  const { wanted, modules, usesClient } = await source.examine();
  const packages = wanted.files.length > 0 ? await bundlePackages(wanted, known) : undefined;

  const { text, lines } = await source.bundle(wanted.files, packages?.entries);
  write(out, "app/worker.js", text);
  write(out, "app/worker.lines", JSON.stringify(lines));

  const building = buildLayer({ source: text, files: watched, imported: modules, packages, variables });
  const [interpreter, layer] = await Promise.all([buildInterpreter(), building]);
  const folders = { app: path.join(out, "app"), quorate: layer };
  return {
    ...(await describeWorker(path.basename(entry), { folders, library, shapes, tcp, variables })),
    uses_client: usesClient || packages?.usesClient === true,
    interpreter,
    packages: layer,
    sizes: packages?.sizes ?? {},
  };
}

let description;
try {
  description = await packageWorker();
} catch (error) {
  console.error(error instanceof Refusal ? `error: ${error.message}` : error);
}
write(out, "description.json", JSON.stringify({ ...description, watch: [...watched].sort() }));
// The user's code may have left timers.
exit(description ? 0 : 1);
