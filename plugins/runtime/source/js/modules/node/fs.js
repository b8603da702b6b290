// Lets a package read the data files that came with it. There are no other files, and nothing can be
// written, except to the standard output and error.

import path from "node:path";
import { callbackify } from "node:util";

import sandbox from "sandbox";

import { refusal } from "../../guest/errors.js";

const STANDARD_STREAMS = { 1: process.stdout, 2: process.stderr };
const WRITE_ACCESS = 2;

function absolute(file) {
  return path.resolve(file instanceof URL ? decodeURIComponent(file.pathname) : String(file));
}

const isFile = (file) => Object.hasOwn(sandbox.index.files, file);

function namesIn(folder) {
  const prefix = path.join(folder, "/");
  const inside = Object.keys(sandbox.index.files).filter((file) => file.startsWith(prefix));
  return [...new Set(inside.map((file) => file.slice(prefix.length).split("/")[0]))].sort();
}

export const existsSync = (file) => isFile(absolute(file)) || namesIn(absolute(file)).length > 0;

function find(file, syscall, exists = existsSync) {
  if (exists(absolute(file))) return absolute(file);

  const advice = "the sandbox's node:fs has only the data files of packages; import the file, or run this file as an external worker";
  const error = new Error(`ENOENT: no such file or directory, ${syscall} '${file}': ${advice}`);
  throw Object.assign(error, { errno: -2, code: "ENOENT", syscall, path: String(file) });
}

const kindOf = (file) => ({ isFile: () => isFile(file), isDirectory: () => !isFile(file), isSymbolicLink: () => false });

export function readFileSync(file, options) {
  const content = sandbox.readFile(find(file, "open", isFile));
  const encoding = typeof options === "string" ? options : options?.encoding;
  return encoding ? content.toString(encoding) : content;
}

export function readdirSync(folder, options) {
  if (options?.recursive) throw refusal("the option recursive of readdir");

  const found = find(folder, "scandir");
  return namesIn(found).map((name) => (options?.withFileTypes ? { name, ...kindOf(path.join(found, name)) } : name));
}

export function statSync(file, options) {
  if (options?.throwIfNoEntry === false && !existsSync(file)) return undefined;

  const found = find(file, "stat");
  return { size: sandbox.index.files[found] ?? 0, mtime: new Date(0), mtimeMs: 0, ...kindOf(found) };
}

export function accessSync(file, mode) {
  find(file, "access");
  if (mode & WRITE_ACCESS) throw refusal("writable files");
}

export const realpathSync = (file) => find(file, "lstat");
realpathSync.native = realpathSync;

export function writeSync(descriptor, data, offset, length) {
  const stream = STANDARD_STREAMS[descriptor];
  if (!stream) throw refusal("writable files");

  const start = offset ?? 0;
  const bytes = typeof data === "string" ? Buffer.from(data) : data.subarray(start, length === undefined ? undefined : start + length);
  stream.write(bytes);
  return bytes.length;
}

export function fsyncSync(descriptor) {
  if (!STANDARD_STREAMS[descriptor]) throw refusal("writable files");
}

const later = (action) => async (...args) => action(...args);
const withCallback = (action) => callbackify(later(action));

export const access = withCallback(accessSync);
export const fsync = withCallback(fsyncSync);
export const readdir = withCallback(readdirSync);
export const readFile = withCallback(readFileSync);
export const realpath = withCallback(realpathSync);
export const stat = withCallback(statSync);
export const write = withCallback(writeSync);
export { stat as lstat, statSync as lstatSync };
realpath.native = realpath;

export const promises = {
  access: later(accessSync),
  lstat: later(statSync),
  readdir: later(readdirSync),
  readFile: later(readFileSync),
  realpath: later(realpathSync),
  stat: later(statSync),
};
for (const name of sandbox.shapes["fs/promises"].functions) {
  promises[name] ??= () => Promise.reject(refusal(`${name} of node:fs/promises`));
}
