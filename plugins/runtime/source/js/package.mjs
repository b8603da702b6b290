// Packages a worker for the interpreter. Runs in the entry's folder, with esbuild on NODE_PATH.
//
// usage: node package.mjs ENTRY OUT
//
// Writes the files to ship to OUT/app, and OUT/description.json. After a failure, that has only `watch`.

import fs from "node:fs";
import path from "node:path";

import { bundle } from "./packaging/bundle.mjs";
import { describeWorker } from "./packaging/describe.mjs";
import { nodeExports } from "./packaging/imports.mjs";
import { loadLibrary } from "./packaging/library.mjs";
import { loadEsbuild } from "./packaging/places.mjs";
import { Refusal } from "./packaging/refusal.mjs";

const [entry, out] = process.argv.slice(2).map((given) => path.resolve(given));
// The user's code runs in this process, and gets another `process.exit`.
const exit = process.exit.bind(process);
const files = new Set([entry, ...["package.json", "tsconfig.json"].map((file) => path.resolve(file)).filter(fs.existsSync)]);

function write(file, text) {
  fs.mkdirSync(path.dirname(path.join(out, file)), { recursive: true });
  fs.writeFileSync(path.join(out, file), text);
}

async function packageWorker() {
  const esbuild = loadEsbuild();
  const [library, exportsOf] = await Promise.all([loadLibrary(esbuild), nodeExports(esbuild)]);
  const bundled = await bundle(esbuild, entry, { ...exportsOf, quorate: Object.keys(library.quorate) }, files);
  const description = await describeWorker(path.basename(entry), bundled, library);

  write("app/worker.js", bundled.script);
  write("app/worker.lines", JSON.stringify(bundled.lines));
  return { ...description, uses_client: bundled.usesClient };
}

let description;
try {
  description = await packageWorker();
} catch (error) {
  console.error(error instanceof Refusal ? error.message : error);
}
write("description.json", JSON.stringify({ ...description, watch: [...files].sort() }));
// The user's code may have left timers.
exit(description ? 0 : 1);
