// Finds the npm project of a worker, its lock file, and the files from which its tool installs.

import fs from "node:fs";
import path from "node:path";

import { ignoredFiles, WAY_OUT } from "./ignored.mjs";
import { ancestorsOf, filesIn } from "./places.mjs";
import { Refusal } from "./refusal.mjs";

export const DEPENDENCY_FIELDS = ["dependencies", "devDependencies", "optionalDependencies"];

// By precedence. A stray package-lock.json is the likeliest mistake.
const LOCKS = { "pnpm-lock.yaml": "pnpm", "yarn.lock": "yarn", "bun.lock": "bun", "npm-shrinkwrap.json": "npm", "package-lock.json": "npm" };
const SETTINGS = [".npmrc", ".pnpmfile.cjs", ".yarnrc", ".yarnrc.yml", "bunfig.toml", "pnpm-workspace.yaml"];
const SETTINGS_FOLDERS = ["patches", ".yarn/patches", ".yarn/plugins", ".yarn/releases"];
const LOCAL = /^(?:(file|link|portal):|(?=\.\.?\/))(.*)/;

const has = (folder, name) => fs.existsSync(path.join(folder, name));
const isSkipped = (name) => name.startsWith(".") || name === "node_modules";

export function manifestIn(folder) {
  const file = path.join(folder, "package.json");
  if (!fs.existsSync(file)) return undefined;

  try {
    return JSON.parse(fs.readFileSync(file, "utf8").replace(/^\ufeff/, ""));
  } catch (error) {
    throw new Refusal(`${file} is invalid: ${error.message}`);
  }
}

const hasDependencies = (folder) => DEPENDENCY_FIELDS.some((field) => manifestIn(folder)?.[field]);

// The patterns for the members of the workspace in a folder, if it has one.
function memberPatterns(folder) {
  if (has(folder, "pnpm-workspace.yaml")) {
    const text = fs.readFileSync(path.join(folder, "pnpm-workspace.yaml"), "utf8");
    const list = /^packages:(.*(?:\r?\n(?:[\s#-].*)?)*)/m.exec(text)?.[1] ?? "";
    return list.replace(/#.*/g, "").match(/[^\s"',[\]]+/g)?.filter((word) => word !== "-") ?? [];
  }

  const workspaces = manifestIn(folder)?.workspaces;
  return workspaces?.packages ?? workspaces;
}

// The folders that a pattern may match. The tool decides, so a few too many do no harm.
function candidates(folder, [part, ...rest]) {
  if (part === undefined) return [folder];
  if (!/[*?{[]/.test(part)) return has(folder, part) ? candidates(path.join(folder, part), rest) : [];

  const inside = fs.readdirSync(folder, { withFileTypes: true }).filter((entry) => entry.isDirectory() && !isSkipped(entry.name));
  const deeper = inside.flatMap(({ name }) => candidates(path.join(folder, name), part === "**" ? [part, ...rest] : rest));
  return part === "**" ? [...candidates(folder, rest), ...deeper] : deeper;
}

function membersOf(root) {
  const folders = (memberPatterns(root) ?? []).flatMap((pattern) => candidates(root, pattern.split("/")));
  return [...new Set([root, ...folders])].filter((folder) => has(folder, "package.json"));
}

function lockIn(root) {
  const present = Object.keys(LOCKS).filter((name) => has(root, name));
  const chosen = manifestIn(root)?.packageManager?.split("@")[0];
  return present.find((name) => LOCKS[name] === chosen) ?? present[0];
}

/** Returns the `root` of the project around the first of these folders that has one, and its `lock` and `tool`. */
export function findProject(...starts) {
  const own = starts.flatMap(ancestorsOf).find(hasDependencies);
  if (!own) return undefined;

  const root = ancestorsOf(own).find((folder) => (folder === own ? lockIn(own) : membersOf(folder).includes(own))) ?? own;
  const lock = lockIn(root);
  const unlocked = manifestIn(root)?.packageManager?.split("@")[0] ?? (has(root, "pnpm-workspace.yaml") ? "pnpm" : "npm");
  return { root, own, lock, tool: LOCKS[lock] ?? unlocked };
}

// The copy of a local package is bundled like any other, so it must lack the files that git ignores.
function publicFilesIn(folder, entry) {
  const files = filesIn(folder, isSkipped);
  const ignored = ignoredFiles(entry, files);
  if (ignored.length > 0) console.error(`warning: left out, because git ignores them: ${ignored.join(", ")}; ${WAY_OUT}`);

  const home = fs.realpathSync(path.dirname(entry));
  const leftOut = new Set(ignored.map((name) => path.resolve(home, name)));
  return files.filter((file) => !leftOut.has(fs.realpathSync(file)));
}

/** Returns the files that decide what the tool installs for the worker in `entry`. */
export function inputsOf({ root, lock, tool }, entry) {
  const files = new Set([lock ?? [], ...SETTINGS].flat().map((name) => path.join(root, name)));
  for (const name of SETTINGS_FOLDERS.filter((one) => has(root, one))) {
    for (const file of filesIn(path.join(root, name))) files.add(file);
  }

  // The loop also visits the folders that it adds.
  const folders = new Set(membersOf(root));
  for (const folder of folders) {
    files.add(path.join(folder, "package.json"));
    const manifest = manifestIn(folder) ?? {};
    const versions = [...DEPENDENCY_FIELDS, "overrides", "resolutions"].flatMap((field) => Object.values(manifest[field] ?? {}));

    for (const [, protocol, given] of versions.map((version) => LOCAL.exec(version)).filter(Boolean)) {
      const target = path.resolve(folder, given);
      if (!fs.statSync(target, { throwIfNoEntry: false })?.isDirectory()) {
        files.add(target);
        continue;
      }

      folders.add(target);
      // Only npm links such a folder. The others install a copy.
      if (protocol === "file" && tool !== "npm") for (const file of publicFilesIn(target, entry)) files.add(file);
    }
  }
  return [...files].filter((file) => fs.existsSync(file)).sort();
}
