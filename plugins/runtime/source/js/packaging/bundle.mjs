// Bundles the user's code and its packages into one script.
//
// The script sets `globalThis[Symbol.for("quorate.bundle")]` to `{ properties, $start }`: the tables
// for guest/unicode.js, and an asynchronous function that takes the interpreter's modules and runs
// the code. As the body of that function, a top-level `await` is an ordinary one.

import fs from "node:fs";
import path from "node:path";

import { ignoredFiles, INCLUDE_FILE } from "./ignored.mjs";
import { explain, packageOf, sandboxImports, usesClient } from "./imports.mjs";
import { lineTable } from "./lines.mjs";
import { LOWERED, USE_OWN_HELPERS } from "./lowering.mjs";
import { Refusal } from "./refusal.mjs";
import { propertyTables } from "./unicode.mjs";

const BUNDLE = 'globalThis[Symbol.for("quorate.bundle")]';
// Short lines keep the search in a line's entries short.
const LINE_CHARACTERS = 500;

// An esbuild plugin that finds the entry, and lets it know that it is the main module.
const mainModule = (entry) => ({
  name: "main-module",
  setup(build) {
    build.onResolve({ filter: /^quorate:entry$/ }, () => ({ path: entry, sideEffects: true }));

    const filter = new RegExp(`^${entry.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}$`);
    build.onLoad({ filter }, () => ({
      contents: fs
        .readFileSync(entry, "utf8")
        .replace(/\bimport\.meta\b/g, "$entryMeta_")
        .replace(/\brequire\.main\s*===?\s*module\b/g, "true"),
      loader: "default",
    }));
  },
});

// An esbuild plugin that notes each local file, also if the build then fails.
const noting = (files) => ({
  name: "noting",
  setup: (build) => build.onLoad({ filter: /./, namespace: "file" }, ({ path: file }) => void (packageOf(file) || files.add(file))),
});

const metaOf = (file, main) => JSON.stringify({ url: `file:///app/${encodeURI(file)}`, filename: `/app/${file}`, dirname: "/app", main });

function describe({ text, location }) {
  return location ? `${location.file}:${location.line}:${location.column + 1}: ${explain(text)}` : explain(text);
}

function refuseHidden(inputs) {
  const isHidden = (file) => !packageOf(file) && /(^|\/)\.[^./]/.test(file);
  for (const [importer, { imports }] of Object.entries(inputs)) {
    const hidden = importer !== "<stdin>" && imports.find(({ path: file }) => isHidden(file));
    if (!hidden) continue;
    throw new Refusal(`${importer} imports ${hidden.path}, but hidden files are never uploaded; rename it, or pass its values with --env and --secret`);
  }
}

// A bundle has only imported files, so leaving one out would break it.
function refuseIgnored(entry, inputs, files) {
  const local = Object.keys(inputs).filter((file) => !packageOf(file) && fs.existsSync(file));
  const ignored = ignoredFiles(entry, local.map((file) => path.resolve(file)));
  if (ignored.length === 0) return;

  files.add(path.join(path.dirname(entry), INCLUDE_FILE));
  const wayOut = `pass secrets with \`--secret\`, and list a file that every viewer may read in ${INCLUDE_FILE}`;
  throw new Refusal(`the worker imports ${ignored.join(", ")}, which git ignores, so it is not uploaded; ${wayOut}`);
}

async function link(esbuild, entry, exportsOf, files) {
  try {
    return await esbuild.build({
      stdin: { contents: 'import "quorate:entry";' },
      plugins: [noting(files), mainModule(entry), sandboxImports(exportsOf)],
      bundle: true,
      format: "esm",
      target: "es2022",
      // The engine would trap at an `import` of a computed name. Compiled to `require`, it only throws.
      supported: { "dynamic-import": false },
      conditions: ["worker", "module"],
      // Failures and journals name an error by its class, which the bundler may have to rename.
      keepNames: true,
      define: {
        $entryMeta_: metaOf(path.basename(entry), true),
        "import.meta": metaOf("module.js", false),
        // esbuild would otherwise replace it with a constant.
        "process.env.NODE_ENV": "globalThis.process.env.NODE_ENV",
      },
      banner: { js: `${BUNDLE} = { $start: async ($modules) => { "use strict";` },
      footer: { js: "} };" },
      legalComments: "none",
      outfile: "worker.js",
      sourcemap: "inline",
      sourcesContent: false,
      metafile: true,
      write: false,
      logLevel: "silent",
    });
  } catch (error) {
    if (!error.errors) throw error;
    throw new Refusal(error.errors.slice(0, 5).map(describe).join("\n"));
  }
}

/**
 * Returns the script, its source map, the table of its lines, and whether it uses a `Client`. Adds
 * the local files to `files`.
 */
export async function bundle(esbuild, entry, exportsOf, files) {
  const { outputFiles, metafile, warnings } = await link(esbuild, entry, exportsOf, files);
  for (const warning of warnings) console.error(`warning: ${describe(warning)}`);
  refuseHidden(metafile.inputs);
  refuseIgnored(entry, metafile.inputs, files);

  const { code, map } = await esbuild.transform(outputFiles[0].contents, {
    supported: LOWERED,
    minifyWhitespace: true,
    lineLimit: LINE_CHARACTERS,
    sourcemap: true,
    sourcesContent: false,
  });

  const properties = `${BUNDLE}.properties = ${JSON.stringify(propertyTables(outputFiles[0].text))};`;
  const script = `${code}\n${USE_OWN_HELPERS}\n${properties}\n//# sourceURL=worker.js\n`;
  return { script, map: JSON.parse(map), lines: lineTable(JSON.parse(map)), usesClient: usesClient(outputFiles[0].text) };
}
