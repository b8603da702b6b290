// Asks git which local files it ignores. Those often hold keys, so they are not uploaded.
//
// python/quorate_packaging/ignored.py follows the same rules.

import { spawnSync } from "node:child_process";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";

import { isWithin } from "./places.mjs";
import { Refusal } from "./refusal.mjs";

export const INCLUDE_FILE = ".quorateinclude";
export const WAY_OUT = `pass secrets with \`--secret\`, and list a file that every viewer may read in ${INCLUDE_FILE}`;

const realPath = (file) => (fs.existsSync(file) ? fs.realpathSync(file) : file);
// git's other exit codes mean an error.
const isAnswer = (ended) => ended?.status === 0 || ended?.status === 1;

function git(cwd, args, input = "") {
  // A git hook sets variables that would select its own repository.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("GIT_")));
  return spawnSync("git", args, { cwd, env, input, encoding: "utf8" });
}

function hasRules(folder) {
  const parent = path.dirname(folder);
  return fs.existsSync(path.join(folder, ".gitignore")) || (parent !== folder && hasRules(parent));
}

/** Returns the ignored names. With a `root`, only the rules from there down apply. */
function ask(folder, names, root) {
  const check = ["check-ignore", "-z", "--stdin"];
  // Without the prefix, a name that starts with a colon would be a pathspec's magic.
  const paths = names.map((name) => `./${name}\0`).join("");

  let answer = root ? undefined : git(folder, check, paths);
  if (!isAnswer(answer)) {
    // Outside a checkout, an empty repository lets git read the .gitignore files.
    const empty = fs.mkdtempSync(path.join(os.tmpdir(), "quorate-git-"));
    git(folder, ["init", "--bare", empty]);
    answer = git(folder, [`--git-dir=${empty}`, `--work-tree=${root ?? path.parse(folder).root}`, ...check], paths);
    fs.rmSync(empty, { recursive: true });
  }

  if (answer.error?.code === "ENOENT") {
    if (hasRules(folder)) throw new Refusal("cannot tell which files .gitignore keeps private; install git");
    return [];
  }
  if (!isAnswer(answer)) throw new Refusal(`\`git check-ignore\` failed in ${folder}: ${answer.stderr}`);
  return answer.stdout.split("\0").filter(Boolean).map((one) => one.slice("./".length));
}

function includedPaths(home) {
  const listed = path.join(home, INCLUDE_FILE);
  const lines = fs.existsSync(listed) ? fs.readFileSync(listed, "utf8").split("\n").map((line) => line.trim()) : [];
  return lines.filter((line) => line && !line.startsWith("#")).map((line) => realPath(path.resolve(home, line)));
}

/** Returns those of the entry's imports that must not be uploaded, relative to its folder. */
export function ignoredFiles(entry, files) {
  const home = realPath(path.dirname(entry));
  const included = [realPath(entry), ...includedPaths(home)];
  const candidates = files.map(realPath).filter((file) => !included.some((one) => isWithin(file, one)));
  if (candidates.length === 0) return [];

  // The user has chosen to deploy from this folder, so a rule for all of it does not count.
  const isExempt = ask(home, ["."]).length > 0;

  const ignored = [];
  for (const folder of new Set(candidates.map((file) => path.dirname(file)))) {
    const names = candidates.filter((file) => path.dirname(file) === folder).map((file) => path.basename(file));
    const root = isExempt && isWithin(folder, home) ? home : undefined;
    ignored.push(...ask(folder, names, root).map((name) => path.relative(home, path.join(folder, name))));
  }
  return ignored.sort();
}
