// Decides what each import of the user's code becomes: a file in the bundle, a module that the
// interpreter has, or an error.

import fs from "node:fs";
import { isBuiltin } from "node:module";
import path from "node:path";

import { INTERPRETER, shimOf } from "./places.mjs";

const RUN_OUTSIDE = "or run this file as an external worker";

const listed = fs.readFileSync(path.join(INTERPRETER, "guest/modules.js"), "utf8");
/** The modules of Node.js that the sandbox has. */
export const NODE_MODULES = listed.match(/(?<=")node:[\w/]+(?=":)/g);

/** Returns the names that the sandbox's version of each module of Node.js exports. */
export async function nodeExports(esbuild) {
  const options = { absWorkingDir: INTERPRETER, outdir: "target", format: "esm", metafile: true, write: false };
  const { metafile } = await esbuild.build({ ...options, entryPoints: NODE_MODULES.map(shimOf) });

  const outputs = Object.values(metafile.outputs);
  const outputOf = (name) => outputs.find(({ entryPoint }) => path.join(INTERPRETER, entryPoint) === shimOf(name));
  return Object.fromEntries(NODE_MODULES.map((name) => [name, outputOf(name).exports]));
}

/** The folder and the name of the npm package that a file belongs to, if any. */
export function packageOf(file) {
  const [folder, name] = /^(?:.*\/)?node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(file.replaceAll(path.sep, "/")) ?? [];
  return name && { folder, name };
}

const isAddon = ({ folder }) => ["binding.gyp", "prebuilds"].some((file) => fs.existsSync(path.join(folder, file)));

function nativeCode(what) {
  return `${what} is native code, which cannot run in the sandbox; use a package in plain JavaScript, ${RUN_OUTSIDE}`;
}

function lacking(name, importer) {
  const user = packageOf(importer);
  if (user && isAddon(user)) return nativeCode(`the package ${user.name}`);
  if (user) return `the package ${user.name} needs ${name}, which the sandbox lacks; use a package that also runs in browsers, ${RUN_OUTSIDE}`;
  return `the sandbox lacks ${name}; it has fetch, the web's other APIs and parts of ${NODE_MODULES.join(", ")}. Use those, ${RUN_OUTSIDE}`;
}

// `$modules` is the parameter of the function that bundle.mjs wraps the bundle in.
function provided(name, exported, isRequired) {
  const module = `$modules[${JSON.stringify(name)}]`;
  const whole = exported.includes("default") ? `${module}.default` : module;
  if (isRequired) return `module.exports = ${whole};`;

  const names = exported.filter((one) => one !== "default");
  const named = names.map((one) => `export const ${one} = ${ifUsed(`${module}.${one}`)};`);
  return `export default ${ifUsed(whole)};${named.join("")}`;
}

// The bundler drops such an export if nothing imports it.
const ifUsed = (expression) => `/* @__PURE__ */ (() => ${expression})()`;

/** Whether a linked bundle has kept the library's `Client`, or the library as a whole. */
export function usesClient(linked) {
  return /\$modules\["quorate"\](\.Client\b|(?!\.))/.test(linked);
}

/** An esbuild plugin. `exportsOf` has the names that each module of the interpreter exports. */
export const sandboxImports = (exportsOf) => ({
  name: "sandbox",
  setup(build) {
    build.onResolve({ filter: /^[^./]|\.node$/ }, ({ path: given, importer, kind }) => {
      const isRequired = kind === "require-call";
      const name = isBuiltin(given) ? given.replace(/^(node:)?/, "node:") : given;
      if (Object.hasOwn(exportsOf, name)) return { path: name, namespace: "sandbox", suffix: isRequired ? "?require" : "" };

      if (/^dotenv(\/config(\.js)?)?$/.test(name)) {
        const text = "dotenv has no effect in the sandbox; pass variables with --env and --secret";
        return { path: name, namespace: "absent", pluginData: {}, warnings: [{ text }] };
      }

      const user = packageOf(importer);
      if (name.endsWith(".node")) return { errors: [{ text: nativeCode(user ? `the package ${user.name}` : name) }] };
      if (!isBuiltin(given) || (user && isReplacedForBrowsers(user, given))) return undefined;

      // Many packages load such a module only if they find themselves in Node.js, or catch its absence.
      const problem = lacking(name, importer);
      if (!user || isAddon(user) || kind === "import-statement") return { errors: [{ text: problem }] };
      return { path: `${name} in ${user.name}`, namespace: "absent", pluginData: { problem } };
    });

    build.onLoad({ filter: /./, namespace: "sandbox" }, ({ path: name, suffix }) => ({
      contents: provided(name, exportsOf[name], suffix === "?require"),
    }));

    build.onLoad({ filter: /./, namespace: "absent" }, ({ pluginData: { problem } }) => ({
      contents: problem ? `throw new Error(${JSON.stringify(problem)});` : "exports.config = () => ({ parsed: {} });",
    }));
  },
});

function isReplacedForBrowsers({ folder }, name) {
  const { browser } = JSON.parse(fs.readFileSync(path.join(folder, "package.json"), "utf8"));
  return browser?.[name] !== undefined;
}

/** Adds the way out to esbuild's message. */
export function explain(text) {
  const [, module, name] = /^No matching export in "sandbox:(.*)" for import "(.*)"/.exec(text) ?? [];
  if (module === "quorate") return `the client library does not export ${name}`;
  if (module) return `the sandbox's ${module} lacks ${name}; use the web's APIs, ${RUN_OUTSIDE}`;

  const [, missing] = /^Could not resolve "([^./].*)"/.exec(text) ?? [];
  return missing ? `cannot find ${missing}; add its package to package.json with \`npm install\`` : text;
}
