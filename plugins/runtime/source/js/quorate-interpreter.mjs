// Adds to the bundler's options for the interpreter. plugins/runtime/js/build.mjs calls this.

import fs from "node:fs";
import path from "node:path";

import { withoutThread } from "./packaging/library.mjs";
import { LOWERED, USE_OWN_HELPERS } from "./packaging/lowering.mjs";
import { filesIn, INTERPRETER } from "./packaging/places.mjs";
import { nodeShapes } from "./packaging/shapes.mjs";
import { normalizationTables, propertyTables } from "./packaging/unicode.mjs";

// The Unicode properties that work even in a pattern that the code puts together as it runs.
const USUAL_PROPERTIES = [
  ..."L Lu Ll Lt Lm Lo M Mn Mc Me N Nd Nl No P Pc Pd Ps Pe Pi Pf Po S Sm Sc Sk So Z Zs C Cc Cf".split(" "),
  ..."Alphabetic Emoji Emoji_Presentation Extended_Pictographic ID_Continue ID_Start Letter Number White_Space".split(" "),
];

// The file that stands in for a module such as `node:events`, when the library imports it.
function standInOf(name) {
  const file = `${name.replace("node:", "").replace("https", "http")}.js`;
  const candidates = [`node/${file}`, `guest/library/${file}`, "guest/library/absent.js"];
  return candidates.map((one) => path.join(INTERPRETER, one)).find(fs.existsSync);
}

const nodeModules = {
  name: "node-modules",
  setup: (build) => build.onResolve({ filter: /^node:/ }, ({ path: name }) => ({ path: standInOf(name) })),
};

function snapshotSource() {
  const files = ["library", "guest"].flatMap((folder) => filesIn(path.join(INTERPRETER, folder)));
  return files.map((file) => fs.readFileSync(file, "utf8")).join("\n");
}

export const extend = ({ plugins, supported }) => ({
  plugins: [...plugins, nodeModules, withoutThread],
  supported: { ...supported, ...LOWERED },
  footer: { js: USE_OWN_HELPERS },
  define: {
    NODE_SHAPES: JSON.stringify(nodeShapes()),
    NODE_VERSION: JSON.stringify(process.versions.node),
    NORMALIZATION: JSON.stringify(JSON.stringify(normalizationTables())),
    SNAPSHOT_PROPERTIES: JSON.stringify(propertyTables(snapshotSource() + USUAL_PROPERTIES.map((name) => `\\p{${name}}`).join(""))),
    // From this, the library derives the folder by which it recognises its own stack frames.
    "import.meta.url": JSON.stringify("file:///$quorate/worker/failure.js"),
  },
});
