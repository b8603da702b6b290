// Compiles code into a script for guest/loader.js.
//
// A script's value is a function whose first parameter is the loader, `$sandbox`, and whose body is the
// bundle. There, a top-level `await` is an ordinary one. The function's `properties` are the tables for
// guest/unicode.js.

import { lineTable } from "./lines.mjs";
import { LOWERED, USE_OWN_HELPERS } from "./lowering.mjs";
import { esbuild } from "./places.mjs";
import { propertyTables } from "./unicode.mjs";

// Short lines keep the search in a line's entries short.
const LINE_CHARACTERS = 500;

/** Bundles into the body of the function that begins with `head`, such as `async ($sandbox) =>`. */
export function link({ head, prologue = "", epilogue = "", define, ...options }) {
  return esbuild.build({
    bundle: true,
    format: "esm",
    target: "es2022",
    // Packages resolve as in Node.js, which ignores the condition and the field `module`.
    platform: "node",
    conditions: [],
    mainFields: ["main", "module"],
    // The engine would trap at an `import` of a computed name. Compiled to `require`, it only throws.
    supported: { "dynamic-import": false },
    // Failures and journals name an error by its class, which the bundler may have to rename.
    keepNames: true,
    // esbuild would otherwise replace it with a constant.
    define: { "process.env.NODE_ENV": "globalThis.process.env.NODE_ENV", ...define },
    banner: { js: `var $script = ${head} { "use strict"; ${prologue}` },
    footer: { js: `${epilogue} };` },
    legalComments: "none",
    outfile: "script.js",
    sourcemap: "inline",
    sourcesContent: false,
    metafile: true,
    write: false,
    logLevel: "silent",
    ...options,
  });
}

/** Turns the result of `link` into the `text` of the script `name`. With `nameOf`, it also returns the table of its `lines`. */
export async function finish({ outputFiles: [linked] }, { name, nameOf }) {
  const { code, map } = await esbuild.transform(linked.contents, {
    supported: LOWERED,
    minifyWhitespace: true,
    lineLimit: LINE_CHARACTERS,
    sourcemap: Boolean(nameOf),
    sourcesContent: false,
  });

  const properties = JSON.stringify(propertyTables(linked.text));
  const text = `(function () {\n${code}\n${USE_OWN_HELPERS}\n$script.properties = ${properties};\nreturn $script;\n})()\n//# sourceURL=${name}`;
  if (!nameOf) return { text };

  const { files, lines } = lineTable(JSON.parse(map), nameOf);
  return { text, lines: { files, lines: ["", ...lines] } };
}
