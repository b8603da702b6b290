// Builds a JavaScript plugin. Runs in the project's directory, with the tools on NODE_PATH.
//
// usage: node target/runtime/build.mjs WORLD EXPORT OUTPUT ENGINE

import fs from "node:fs";
import { createRequire, SourceMap } from "node:module";
import path from "node:path";

import { withUnsignedIntegers } from "./unsigned.mjs";

const [world, exported, output, engine] = process.argv.slice(2);
const nodePaths = process.env.NODE_PATH.split(path.delimiter);
const read = (file) => fs.readFileSync(file, "utf8");
// By full path, because the project may have its own version of a tool.
const tool = (name) => nodePaths.map((dir) => path.join(dir, name)).find((dir) => fs.existsSync(dir));
const require = createRequire(import.meta.url);

const witFiles = fs.readdirSync("wit").filter((name) => name.endsWith(".wit"));
const wit = witFiles.map((name) => read(`wit/${name}`)).join("\n").replace(/\/\/.*|\/\*[^]*?\*\//g, "");

// Copies the project's WIT, and adds a world that also imports WASI.
function writeWit() {
  fs.rmSync("target/wit", { recursive: true, force: true });
  fs.cpSync("wit", "target/wit", { recursive: true, dereference: true });

  const worlds = [world, "system"];
  if (engine === "starlingmonkey") {
    fs.cpSync("target/runtime/starlingmonkey/http.wit", "target/wit/deps/runtime/http.wit");
    worlds.push("quorate:runtime/http");
  }
  const both = `world with-wasi { ${worlds.map((name) => `include ${name};`).join(" ")} }\n`;
  fs.writeFileSync("target/wit/with-wasi.wit", both + read("target/runtime/wasi.wit"));
}

// Returns the definitions that stack.js reads.
function sourceTable(code, payload) {
  const map = new SourceMap(payload);
  const files = payload.sources.map((source) => path.join("target", source));
  const isRuntime = (file) => file.startsWith("target/") || file.includes("node_modules/core-js/");
  const own = files.filter((file) => !isRuntime(file));
  const indexes = new Map(payload.sources.map((source, at) => [source, own.indexOf(files[at])]));
  const lines = code.split("\n").map((text, line) => {
    const parts = [];
    let previous = "";
    for (const { index: column } of text.matchAll(/[\w$]+/g)) {
      const entry = map.findEntry(line, column);
      const file = indexes.get(entry.originalSource);
      const origin = file >= 0 ? `${file},${entry.originalLine + 1}` : "";
      if (origin !== previous) parts.push(`${column},${origin}`);
      previous = origin;
    }
    return parts.join(" ");
  });
  return `const SOURCE_FILES = ${JSON.stringify(own)}, SOURCE_LINES = ${JSON.stringify(lines)};`;
}

const NEEDS_WEB = /\b(async|await|Promise|fetch|Request|Response|Headers|Abort|URL|DOMException|structuredClone|atob|btoa)/;

// An esbuild plugin that turns these imports of the runtime into `null`.
const omitting = (names) => ({
  name: "omit",
  setup(build) {
    build.onResolve({ filter: /web\.js$|^quorate:/ }, ({ path: name, resolveDir }) =>
      names.includes(name) && resolveDir === path.resolve("target/runtime") ? { path: name, namespace: "omit" } : null,
    );
    build.onLoad({ filter: /./, namespace: "omit" }, () => ({ contents: "export default null" }));
  },
});

// An esbuild plugin that gives each WIT interface the default export that it has in QuickJS.
const defaultExports = {
  name: "default-exports",
  setup(build) {
    build.onResolve({ filter: /^(quorate|wasi):/ }, ({ path: name, namespace }) =>
      namespace === "interface" ? { path: name, external: true } : { path: name, namespace: "interface" },
    );
    build.onLoad({ filter: /./, namespace: "interface" }, ({ path: name }) => ({
      contents: `export * from "${name}"; export * as default from "${name}";`,
    }));
  },
};

function esbuild(options) {
  const common = { bundle: true, format: "esm", write: false, external: ["quorate:*", "wasi:*"], logLevel: "silent" };
  return require(tool("esbuild")).build({ ...common, ...options });
}

async function bundle(entry, options) {
  const { outputFiles } = await esbuild({
    ...options,
    entryPoints: [`target/runtime/${entry}`],
    outfile: "target/bundle.js",
    sourcemap: "external",
    // esbuild would otherwise replace NODE_ENV with a constant.
    define: { global: "globalThis", "process.env.NODE_ENV": "globalThis.process.env.NODE_ENV", ...options.define },
    // Reserves the first line for the source table.
    banner: { js: "//" },
  });
  const [map, code] = outputFiles.map((file) => file.text);
  return sourceTable(code, JSON.parse(map)) + code;
}

// While a generator closes, esbuild's helper resumes each `await` with `return`, which abandons a
// `finally` block. Only the `await` of a `yield*`, which `v[1]` marks, has to pass the `return` on.
const withFinishingGenerators = (code) =>
  code.replace('resume(k === "return" ? k : "next"', 'resume(k === "return" && v[1] ? k : "next"');

// event-loop.js explains why `async` is compiled away. esbuild cannot do that to a top-level `await`.
async function bundleForQuickJs() {
  // As an import, this also finds working.ts.
  const own = await esbuild({ stdin: { contents: 'export * from "./working.js";', resolveDir: "." } });
  const omitted = NEEDS_WEB.test(own.outputFiles[0].text) ? [] : ["./web.js"];
  // `fetch` must not make an agent need a grant that its world does not ask for.
  if (!/import\s+quorate:host\/http\b|include\s+quorate:/.test(wit)) omitted.push("quorate:host/http@0.1.0");
  const options = { alias: { "core-js/stable": path.join(tool("core-js"), "stable") }, plugins: [omitting(omitted)] };

  try {
    const supported = { "async-await": false, "async-generator": false, "for-await": false };
    return withFinishingGenerators(await bundle("agent.js", { ...options, supported }));
  } catch (error) {
    const at = error.errors?.find(({ text }) => text.startsWith("Top-level await"))?.location;
    if (!at) throw error;
    console.error(`warning: ${at.file}:${at.line} has a top-level await, so async functions finish only at build time`);
    return bundle("agent.js", options);
  }
}

// A policy is not bundled or wrapped: a pick has too little fuel to translate a stack trace.
const policy = `import "./runtime/console.js";\nexport * from "../${exported}.js";\n`;

async function buildWithQuickJs() {
  const [jsPath, jsSource] = ["target/bundle.js", world === "agent" ? await bundleForQuickJs() : policy];
  fs.writeFileSync(jsPath, jsSource);
  const { componentize } = await import(path.join(tool("componentize-qjs"), "index.js"));
  const options = { witPath: "target/wit", world: "with-wasi", moduleRoot: ".", sync: true, optSize: true };
  const { component } = await componentize({ jsPath, jsSource, ...options });
  return { component: withUnsignedIntegers(component) };
}

// Memory for the arguments of one call to the host. The host takes 64 KiB of a body at a time.
const SCRATCH = `
  const $SCRATCH_BYTES = 1 << 17;
  let $scratch = 0, $used = 0;
  function $scratchAlloc(old, oldSize, align, size) {
    if ($used + size > $SCRATCH_BYTES) return $realloc(old, oldSize, align, size);
    $scratch ||= $realloc(0, 0, 8, $SCRATCH_BYTES);
    const start = $scratch + $used;
    $used += (size + 7) & ~7;
    return start;
  }
`;

// The engine frees what the generated bindings allocate only when an export returns, so long work
// would run out of memory by sending requests. The bindings also prepare a debug message for each call.
function repairBindings(code) {
  const importsAt = code.search(/^(function|class) import_/m);
  const exportsAt = code.search(/^async function export_/m);
  if (importsAt < 0 || exportsAt < importsAt) throw new Error("the generated bindings have an unknown layout");

  const imports = code
    .slice(importsAt, exportsAt)
    .replaceAll("$realloc", () => "$scratchAlloc")
    .replace(/^ *(ret = )?\$import_.*;$/gm, (call) => `${call} $used = 0;`);
  const exports = code.slice(exportsAt).replace(/^async function export_.*\{$/gm, (head) => `${head} $scratch = $used = 0;`);

  return (code.slice(0, importsAt) + SCRATCH + imports + exports).replace(/^ *_debugLog\([^;]*\);$/gm, "");
}

async function buildWithStarlingMonkey() {
  if (parseInt(process.versions.node) < 20)
    throw new Error(`StarlingMonkey needs Node.js 20 or later: upgrade, or set "engine" to "quickjs" in package.json`);

  // The engine has no Unicode tables for regular expressions. A package's `\p{…}` then fails only if it runs.
  const supported = { "regexp-unicode-property-escapes": false };
  let options = { plugins: [defaultExports], supported };
  // Only the interpreter of workers that are deployed from source has this file.
  if (fs.existsSync("quorate-interpreter.mjs"))
    options = (await import(path.resolve("quorate-interpreter.mjs"))).extend(options);
  const sourcePath = path.resolve("target/bundle.js");
  fs.writeFileSync(sourcePath, await bundle("starlingmonkey/agent.js", options));

  const compiler = tool("@bytecodealliance/componentize-js");
  const { splicer } = await import(path.join(compiler, "lib/spidermonkey-embedding-splicer.js"));
  const { spliceBindings } = splicer;
  splicer.spliceBindings = (...args) => {
    const spliced = spliceBindings(...args);
    return { ...spliced, jsBindings: repairBindings(spliced.jsBindings) };
  };

  const { componentize } = await import(path.join(compiler, "src/componentize.js"));
  const witPath = path.resolve("target/wit");
  return componentize({ sourcePath, witPath, worldName: "with-wasi", disableFeatures: ["fetch-event"] });
}

try {
  writeWit();
  const { component } = await (engine === "starlingmonkey" ? buildWithStarlingMonkey() : buildWithQuickJs());
  fs.writeFileSync(output, component);
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
}
