// Where the interpreter's files, the pinned bundler and npm packages are.

import fs from "node:fs";
import { createRequire } from "node:module";
import path from "node:path";
import { fileURLToPath } from "node:url";

export const INTERPRETER = path.resolve(fileURLToPath(new URL("..", import.meta.url)));

// By its full path, because the user's project may have another version.
const esbuildFolders = process.env.NODE_PATH.split(path.delimiter).map((folder) => path.join(folder, "esbuild"));
export const esbuild = createRequire(import.meta.url)(esbuildFolders.find((folder) => fs.existsSync(folder)));

export const withSlashes = (file) => file.replaceAll(path.sep, "/");
export const isWithin = (file, folder) => path.relative(folder, file).split(path.sep)[0] !== "..";

/** A folder and those above it, from the innermost. */
export function ancestorsOf(folder) {
  const parent = path.dirname(folder);
  return parent === folder ? [folder] : [folder, ...ancestorsOf(parent)];
}

/** The regular files under a folder, sorted. `skips` takes the name of a folder. */
export function filesIn(folder, skips = () => false) {
  const entries = fs.readdirSync(folder, { withFileTypes: true }).sort((one, other) => (one.name < other.name ? -1 : 1));
  return entries.flatMap((entry) => {
    const file = path.join(folder, entry.name);
    if (entry.isDirectory()) return skips(entry.name) ? [] : filesIn(file, skips);
    return entry.isFile() ? [file] : [];
  });
}

/** The folder and the name of the npm package that a file belongs to, if any. */
export function packageOf(file) {
  const [folder, name] = /^(?:.*\/)?node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(withSlashes(file)) ?? [];
  return name && { folder, name };
}
