// Where the interpreter's files and the pinned bundler are.

import fs from "node:fs";
import { createRequire } from "node:module";
import path from "node:path";
import { fileURLToPath } from "node:url";

export const INTERPRETER = fileURLToPath(new URL("..", import.meta.url));

/** The file that stands in for a module such as `node:events`. */
export function shimOf(name) {
  const file = path.join(INTERPRETER, "node", `${name.replace("node:", "").replace("https", "http")}.js`);
  return fs.existsSync(file) ? file : path.join(INTERPRETER, "node/absent.js");
}

/** By its full path, because the user's project may have another version. */
export function loadEsbuild() {
  const folders = process.env.NODE_PATH.split(path.delimiter).map((folder) => path.join(folder, "esbuild"));
  return createRequire(import.meta.url)(folders.find((folder) => fs.existsSync(folder)));
}
