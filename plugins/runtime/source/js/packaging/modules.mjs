// Builds the stand-ins of modules/, each into a script of its own. A module's name is `node:zlib` for
// modules/node/zlib.js, and otherwise its path there, such as `intl/zones`.

import fs from "node:fs";
import { isBuiltin } from "node:module";
import path from "node:path";

import { cachedValue, digestOf, digestOfOwn } from "./cache.mjs";
import { esbuild, filesIn, INTERPRETER, withSlashes } from "./places.mjs";
import { finish, link } from "./script.mjs";

const namesIn = (folder) => filesIn(folder).map((file) => `node:${withSlashes(path.relative(folder, file)).replace(/\.js$/, "")}`);

/** The modules of Node.js that are part of the interpreter. */
export const SNAPSHOT_MODULES = namesIn(path.join(INTERPRETER, "node"));
/** Those that go into the packages' layer. */
export const LAYER_MODULES = namesIn(path.join(INTERPRETER, "modules/node"));

// The modules that a module asks the loader for only when it needs them.
const LOADED_LAZILY = { "node:crypto": ["crypto/asymmetric", "crypto/subtle"], "node:tls": ["node:crypto"] };

let digest;

/** Changes whenever any module's script does. */
export const modulesDigest = () => (digest ??= digestOfOwn("modules", "node", "guest", "packaging"));

// An esbuild plugin that leaves other modules to the loader. A name with a final slash means an npm package.
const otherModules = {
  name: "other-modules",
  setup(build) {
    build.onResolve({ filter: /^[^.]/ }, ({ path: name, kind }) => {
      if (kind === "entry-point") return undefined;
      if (/^(sandbox|engine|net\/handle|intl\/.*)$/.test(name)) return { path: name, external: true };

      const builtin = name.replace(/^(process|util)\/$/, "$1");
      return isBuiltin(builtin) ? { path: builtin.replace(/^(node:)?/, "node:"), external: true } : undefined;
    });
  },
};

async function exportsOf(file) {
  const { metafile } = await esbuild.build({ entryPoints: [file], format: "esm", metafile: true, write: false });
  return Object.values(metafile.outputs)[0].exports;
}

async function build(name) {
  const file = `${name.replace(":", "/")}.js`;
  if (SNAPSHOT_MODULES.includes(name)) return { exports: await exportsOf(path.join(INTERPRETER, file)), imports: [] };

  const entry = path.join(INTERPRETER, "modules", file);
  const linked = await link({
    head: "($sandbox, module, require) =>",
    entryPoints: [entry],
    absWorkingDir: INTERPRETER,
    plugins: [otherModules],
    format: "cjs",
    // For `node`, the bundler would add code that only helps Node.js to find the exports.
    platform: "browser",
    conditions: undefined,
    mainFields: undefined,
    sourcemap: false,
  });

  const imports = Object.values(linked.metafile.outputs)[0].imports.map((one) => one.path);
  return { ...(await finish(linked, { name })), exports: await exportsOf(entry), imports };
}

/** Returns the names that a module `exports`, the modules that it `imports`, and its script's `text`, if any. */
export const moduleOf = (name) => cachedValue("modules", digestOf(modulesDigest(), name), () => build(name));

const hasScript = (name) => fs.existsSync(path.join(INTERPRETER, "modules", `${name.replace(":", "/")}.js`));

/** Returns the scripts that these modules need, by name. */
export async function scriptsFor(names) {
  const scripts = {};
  // The loop also visits the modules that it adds.
  const wanted = new Set(names);
  for (const name of wanted) {
    if (!hasScript(name)) continue;

    const { text, imports } = await moduleOf(name);
    scripts[name] = text;
    for (const imported of [...imports, ...(LOADED_LAZILY[name] ?? [])]) wanted.add(imported);
  }
  return scripts;
}
