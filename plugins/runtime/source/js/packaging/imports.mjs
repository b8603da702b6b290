// The imports that the sandbox answers itself: `quorate`, the modules of Node.js, and `undici`.

import { isBuiltin } from "node:module";
import path from "node:path";

import { LAYER_MODULES, moduleOf, SNAPSHOT_MODULES } from "./modules.mjs";
import { INTERPRETER } from "./places.mjs";

export const RUN_OUTSIDE = "or run this file as an external worker";
/** The entry of `quorate/ai`. It imports the user's `ai`, so it is bundled like a package. */
export const AI_ENTRY = path.join(INTERPRETER, "library/ai/index.ts");

// These let a package load, and read the files that came with it. They would not serve the user's code.
const ONLY_FOR_PACKAGES = ["node:dns", "node:fs", "node:fs/promises"];
const OFFERED = [...SNAPSHOT_MODULES, ...LAYER_MODULES].filter((name) => !ONLY_FOR_PACKAGES.includes(name));

// The loader's name for an import, if it has one. `undici` is the `fetch` of Node.js, on top of sockets.
function nameOf(specifier) {
  if (isBuiltin(specifier)) return specifier.replace(/^(node:)?/, "node:");
  return specifier === "quorate" || specifier === "undici" ? specifier : undefined;
}

// The bundler drops such an export if nothing imports it.
const ifUsed = (expression) => `/* @__PURE__ */ (() => ${expression})()`;

function withNames(module, names) {
  const named = names.filter((one) => one !== "default").map((one) => `export const ${one} = ${ifUsed(`${module}.${one}`)};`);
  return `export default ${ifUsed(module)};${named.join("")}`;
}

/** Whether a linked bundle has kept the library's `Client`, or the library as a whole. */
export const usesClient = (linked) => /\$sandbox\.module\("quorate"\)(\.Client\b|(?!\.))/.test(linked);

/** The names of the modules that a build has imported from the loader. */
export function modulesIn({ inputs }) {
  return Object.keys(inputs).flatMap((input) => /^sandbox:([^?]*)/.exec(input)?.[1] ?? []);
}

/**
 * An esbuild plugin. `known` has the library's exports as `quorate`, and the `shapes` of Node.js. With
 * `isStrict`, the import of something that the sandbox lacks is an error. Otherwise only its use is.
 */
export const sandboxImports = (known, { isStrict }) => ({
  name: "sandbox",
  setup(build) {
    build.onResolve({ filter: /^[^./]/ }, ({ path: specifier, kind }) => {
      if (/^quorate\/(?!ai$)/.test(specifier)) {
        return { errors: [{ text: `the sandbox lacks ${specifier}; a hosted worker can import quorate and quorate/ai` }] };
      }

      const name = nameOf(specifier);
      if (isStrict && name?.startsWith("node:") && !OFFERED.includes(name)) {
        const offered = OFFERED.filter((one) => !one.includes("/")).map((one) => one.slice("node:".length));
        const text = `the sandbox lacks ${name}; it has the web's APIs and all or part of ${offered.sort().join(", ")}. Use those, ${RUN_OUTSIDE}`;
        return { errors: [{ text }] };
      }
      return name && { path: name, namespace: "sandbox", suffix: kind === "require-call" ? "?require" : "" };
    });

    build.onLoad({ filter: /./, namespace: "sandbox" }, async ({ path: name, suffix }) => {
      const module = `$sandbox.module(${JSON.stringify(name)})`;
      if (suffix || !(isStrict || name === "quorate")) return { contents: `module.exports = ${module};` };
      if (name === "quorate") return { contents: withNames(module, known.quorate) };

      const constants = Object.keys(known.shapes[name.slice("node:".length)]?.constants ?? {});
      return { contents: withNames(module, [...new Set([...(await moduleOf(name)).exports, ...constants])]) };
    });
  },
});

// Adds the way out to esbuild's message.
function explain(text) {
  const [, module, name] = /^No matching export in "sandbox:(.*)" for import "(.*)"/.exec(text) ?? [];
  if (module === "quorate") return `the client library does not export ${name}`;
  if (module) return `the sandbox's ${module} lacks ${name}; do without it, ${RUN_OUTSIDE}`;

  const [, specifier, lacking] = /^No matching export in "package:(.*)\?\d+" for import "(.*)"/.exec(text) ?? [];
  return specifier ? `${specifier} does not export ${lacking}` : text;
}

/** The text of an error or a warning of esbuild. */
export function describeMessage({ text, location }) {
  return location ? `${location.file}:${location.line}:${location.column + 1}: ${explain(text)}` : explain(text);
}
