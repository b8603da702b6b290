// Lets a project's own tool install its packages from its lock file.
//
// The tool runs in the cache, on a copy of the project's manifests. So no file of the user's changes, and
// whatever their own node_modules holds, a deploy ships what the lock file says.

import fs from "node:fs";
import path from "node:path";

import { cached, digestOf, write } from "./cache.mjs";
import { ancestorsOf, isWithin } from "./places.mjs";
import { run } from "./programs.mjs";
import { DEPENDENCY_FIELDS, inputsOf, manifestIn } from "./project.mjs";
import { Refusal } from "./refusal.mjs";

const PRINTED_LINES_MAX = 30;
// The major version of pnpm that writes each version of its lock file.
const PNPM_MAJORS = { 5: 7, 6: 8, 9: 10 };

// The sandbox runs no native code, so no package has anything to build.
function toolOf({ tool, root, lock }, lockText) {
  const pinned = /^\w+@([\d.]+)/.exec(manifestIn(root)?.packageManager)?.[1];

  if (tool === "npm") {
    return { program: "npm", args: [lock ? "ci" : "install", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund"] };
  }
  if (tool === "bun") {
    return { program: "bun", args: ["install", "--frozen-lockfile", "--ignore-scripts"], download: `bun@${pinned ?? 1}` };
  }
  if (tool === "pnpm") {
    const major = PNPM_MAJORS[/^lockfileVersion: '?(\d+)/m.exec(lockText)?.[1]] ?? 10;
    const args = ["install", lock ? "--frozen-lockfile" : "--no-frozen-lockfile", "--ignore-scripts"];
    return { program: "pnpm", args, download: `pnpm@${pinned ?? major}` };
  }
  if (tool !== "yarn") throw new Refusal(`cannot install packages with ${tool}; use npm, pnpm, Yarn or Bun`);

  // The two generations of Yarn misread each other's lock files.
  const isModern = lock ? /^__metadata:/m.test(lockText) : parseInt(pinned) > 1;
  if (isModern) {
    const args = ["install", lock ? "--immutable" : "--no-immutable", "--mode=skip-build"];
    return { program: "yarn", args, version: /^[2-9]/, download: `@yarnpkg/cli-dist@${pinned ?? 4}` };
  }

  const args = ["install", "--frozen-lockfile", "--ignore-scripts", "--non-interactive"];
  return { program: "yarn", args, version: /^1\./, download: `yarn@${pinned ?? 1}` };
}

async function runTool({ program, args, version = /./, download }, cwd) {
  // Outside production, each tool also installs the development dependencies.
  const settings = { NODE_ENV: "development", COREPACK_ENABLE_DOWNLOAD_PROMPT: "0", COREPACK_ENABLE_AUTO_PIN: "0" };
  const modernYarn = download?.startsWith("@yarnpkg/") ? { YARN_NODE_LINKER: "node-modules" } : {};
  const options = { cwd, env: { ...process.env, ...settings, ...modernYarn } };

  const installed = download && (await run(program, ["--version"], options));
  if (!download || (installed.succeeded && version.test(installed.stdout))) return run(program, args, options);

  const tools = await cached("tools", digestOf(download), async (staging) => {
    const done = await run("npm", ["install", "--no-audit", "--no-fund", "--prefix", staging, download]);
    if (!done.succeeded) throw new Refusal(`${done.printed}\n${program} is not installed, and npm cannot fetch it; install ${download}`);
  });
  return run(path.join(tools, "node_modules/.bin", program), args, options);
}

// The binary brings its own library, and no registry needs to have it.
function withoutLibrary(folder) {
  const manifest = manifestIn(folder);
  for (const field of DEPENDENCY_FIELDS) delete manifest[field]?.quorate;
  return JSON.stringify(manifest);
}

async function install(project, tool, root) {
  const done = await runTool(tool, root);
  if (!done.succeeded) {
    const printed = done.printed.split("\n").slice(-PRINTED_LINES_MAX).join("\n");
    const advice = project.lock ? `if ${project.lock} is out of date, run \`${tool.program} install\`` : "correct package.json";
    throw new Refusal(`${printed}\n${tool.program} cannot install the packages of ${project.root}; ${advice}`);
  }

  // This is the one script that changes what a package's code does.
  if (!manifestIn(root).scripts?.postinstall?.includes("patch-package")) return;
  const patched = await run(path.join(root, "node_modules/.bin/patch-package"), ["--error-on-fail"], { cwd: root });
  if (!patched.succeeded) throw new Refusal(`${patched.printed}\npatch-package cannot apply the patches of ${project.root}`);
}

/** The installed copy of a project. */
class Installation {
  constructor(project, base, copy) {
    this.project = project;
    this.base = base;
    this.copy = copy;
  }

  /** The folders of the copy that correspond to a folder of the user's and to those above it. */
  foldersAround(folder) {
    const start = isWithin(folder, this.base) ? folder : this.project.own;
    const folders = [...ancestorsOf(start), ...ancestorsOf(this.project.own)].filter((one) => isWithin(one, this.base));
    return folders.map((one) => path.join(this.copy, path.relative(this.base, one)));
  }

  /** The user's folder for a folder of the copy, such as a member of the workspace. */
  originalOf(folder) {
    return isWithin(folder, this.copy) ? path.join(this.base, path.relative(this.copy, folder)) : folder;
  }
}

/** Installs a project's packages, unless the cache has them. Adds the files that decide about them to `watched`. */
export async function installPackages(project, entry, watched) {
  const files = inputsOf(project, entry);
  for (const file of files) watched.add(file);

  const lockText = project.lock ? fs.readFileSync(path.join(project.root, project.lock), "utf8") : "";
  const tool = toolOf(project, lockText);
  // Unlike npm and Yarn 1, these tools refuse a lock file that has more than the manifests ask for.
  const keepsLibrary = !/^(npm|yarn@.*)$/.test(tool.download ?? "npm") && /^\s*["']?quorate["'@:]/m.test(lockText);

  const base = ancestorsOf(project.root).find((folder) => files.every((file) => isWithin(file, folder)));
  const copies = files.map((file) => {
    const isEdited = path.basename(file) === "package.json" && !keepsLibrary;
    return [path.relative(base, file), isEdited ? withoutLibrary(path.dirname(file)) : fs.readFileSync(file)];
  });

  const copy = await cached("installs", digestOf(tool, ...copies.flat()), async (staging) => {
    console.error(`installing the packages of ${path.join(project.root, project.lock ?? "package.json")} with ${tool.program}`);
    for (const [name, content] of copies) write(staging, name, content);
    await install(project, tool, path.join(staging, path.relative(base, project.root)));
  });
  return new Installation(project, base, copy);
}
