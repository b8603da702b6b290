// Adds to the bundler's options for the interpreter. plugins/runtime/js/build.mjs calls this.

import fs from "node:fs";
import path from "node:path";

import { withoutThread } from "./packaging/library.mjs";
import { LOWERED, USE_OWN_HELPERS } from "./packaging/lowering.mjs";
import { INTERPRETER, shimOf } from "./packaging/places.mjs";
import { propertyTables } from "./packaging/unicode.mjs";

const nodeModules = {
  name: "node-modules",
  setup: (build) => build.onResolve({ filter: /^node:/ }, ({ path: name }) => ({ path: shimOf(name) })),
};

function librarySource() {
  const library = path.join(INTERPRETER, "library");
  const files = fs.readdirSync(library, { recursive: true }).filter((file) => file.endsWith(".ts"));
  return files.map((file) => fs.readFileSync(path.join(library, file), "utf8")).join("\n");
}

export const extend = ({ plugins, supported }) => ({
  plugins: [...plugins, nodeModules, withoutThread],
  supported: { ...supported, ...LOWERED },
  footer: { js: USE_OWN_HELPERS },
  define: {
    LIBRARY_PROPERTIES: JSON.stringify(propertyTables(librarySource())),
    // From this, the library derives the folder by which it recognises its own stack frames.
    "import.meta.url": JSON.stringify("file:///$quorate/worker/failure.js"),
  },
});
