// Builds the JavaScript runner. Runs in its project's folder, with the tools on NODE_PATH.
//
// usage: node build.mjs OUTPUT

import fs from "node:fs";
import { createRequire } from "node:module";
import path from "node:path";
import process from "node:process";

const nodePaths = process.env.NODE_PATH.split(path.delimiter);
// By full path, because a folder above the project may have another version of a tool.
const tool = (name) => nodePaths.map((dir) => path.join(dir, name)).find((dir) => fs.existsSync(dir));

const libraries = ["acorn", "core-js", "node-inspect-extracted"].map((name) => [name, tool(name)]);

const esbuild = createRequire(import.meta.url)(tool("esbuild"));
const { outputFiles } = await esbuild.build({
  entryPoints: ["runner.js"],
  bundle: true,
  format: "esm",
  write: false,
  loader: { ".txt": "text" },
  alias: { ...Object.fromEntries(libraries), "wasi:random/random@0.2.0": "./entropy.js" },
});

const { componentize } = await import(path.join(tool("componentize-qjs"), "index.js"));
const { component } = await componentize({ witPath: "wit", world: "agent", jsSource: outputFiles[0].text, sync: true });
fs.writeFileSync(process.argv[2], component);
