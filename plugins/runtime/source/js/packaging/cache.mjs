// Keeps what a deploy has built in the user's cache. An entry is a folder that is named after its
// inputs, and never changes once it exists, so concurrent deploys need no lock.

import { createHash } from "node:crypto";
import fs from "node:fs";
import path from "node:path";

import { filesIn, INTERPRETER } from "./places.mjs";

const UNUSED_MS_MAX = 30 * 24 * 3600_000;

let root;

export function useCache(folder) {
  root = path.join(folder, "javascript");
}

export function digestOf(...parts) {
  const hash = createHash("sha256");
  for (const part of parts) {
    const bytes = Buffer.isBuffer(part) ? part : Buffer.from(JSON.stringify(part ?? null));
    hash.update(`${bytes.length}:`).update(bytes);
  }
  return hash.digest("hex").slice(0, 24);
}

/** Hashes files and folders of the interpreter's project, with its packages and the running Node.js. */
export function digestOfOwn(...names) {
  const places = [...names, "package-lock.json"].map((name) => path.join(INTERPRETER, name));
  const files = places.flatMap((place) => (fs.statSync(place).isDirectory() ? filesIn(place) : [place]));
  return digestOf(process.versions, ...files.flatMap((file) => [path.relative(INTERPRETER, file), fs.readFileSync(file)]));
}

function removeUnused(shelf) {
  for (const name of fs.readdirSync(shelf)) {
    const entry = path.join(shelf, name);
    const usedAt = fs.statSync(entry, { throwIfNoEntry: false })?.mtimeMs;
    if (Date.now() - usedAt > UNUSED_MS_MAX) fs.rmSync(entry, { recursive: true, force: true });
  }
}

/** Returns an entry's folder. If there is none, `fill` first writes its files to the folder that it gets. */
export async function cached(kind, key, fill) {
  const shelf = path.join(root, kind);
  const folder = path.join(shelf, key);
  if (fs.existsSync(folder)) {
    fs.utimesSync(folder, new Date(), new Date());
    return fs.realpathSync(folder);
  }

  fs.mkdirSync(shelf, { recursive: true });
  removeUnused(shelf);

  const staging = fs.mkdtempSync(path.join(shelf, "unfinished-"));
  try {
    await fill(staging);
    fs.renameSync(staging, folder);
  } catch (error) {
    // Another deploy may have finished first.
    if (!fs.existsSync(folder)) throw error;
  } finally {
    fs.rmSync(staging, { recursive: true, force: true });
  }
  return fs.realpathSync(folder);
}

/** Like `cached`, for a value that JSON can hold. */
export async function cachedValue(kind, key, compute) {
  const folder = await cached(kind, key, async (staging) => write(staging, "value.json", JSON.stringify(await compute())));
  return JSON.parse(fs.readFileSync(path.join(folder, "value.json"), "utf8"));
}

export function write(folder, name, content) {
  const file = path.join(folder, name);
  fs.mkdirSync(path.dirname(file), { recursive: true });
  fs.writeFileSync(file, content);
}
