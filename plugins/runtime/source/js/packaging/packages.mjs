// Bundles the packages that the source imports into one script.
//
// The script returns a function for each entry, which evaluates it and returns its exports. So a package
// runs when the source imports it, and the script does not depend on what the source does with it.

import fs from "node:fs";
import path from "node:path";

import { cachedValue, digestOf } from "./cache.mjs";
import { AI_ENTRY, describeMessage, modulesIn, RUN_OUTSIDE, sandboxImports, usesClient } from "./imports.mjs";
import { LOCATION_DEFINES, locationPrologue, locations } from "./locations.mjs";
import { modulesDigest } from "./modules.mjs";
import { filesIn, isWithin, packageOf, withSlashes } from "./places.mjs";
import { manifestIn } from "./project.mjs";
import { Refusal } from "./refusal.mjs";
import { UNASSISTED } from "./resolver.mjs";
import { finish, link } from "./script.mjs";

const LIBRARY = path.join(AI_ENTRY, "../..");
const CODE = /\.([cm]?[jt]sx?|json)$/;
// A hidden file may hold a key, above all in a local package.
const NO_DATA = /\.([cm]?[jt]sx?|env|map|md|node|wasm)$|\/\.[^/]*$/i;
const ASKS_FOR_FILES = /__dirname|__filename|import\.meta\.(url|dirname|filename)/;
// An instance keeps the script's text. So a bundle that is larger than this, with its source map, gives
// up the names of its functions in stack traces.
const READABLE_BYTES_MAX = 8 << 20;
// The entry for a package with a top-level `await` first returns a promise, and later the exports.
const SETTLING = `function settling(load) {
  let exports;
  return () => exports ?? load().then((all) => (exports = Object.defineProperties({ __esModule: true }, Object.getOwnPropertyDescriptors(all))));
}`;

export const nativeCode = (what) => `${what} is native code, which cannot run in the sandbox; use a package in plain JavaScript, ${RUN_OUTSIDE}`;

/** Whether a package is built around a native addon or program. */
export function isNative({ folder }) {
  const { gypfile, napi, optionalDependencies = {} } = manifestIn(folder) ?? {};
  const hasBuild = ["binding.gyp", "prebuilds"].some((name) => fs.existsSync(path.join(folder, name)));
  return Boolean(hasBuild || gypfile || napi) || Object.keys(optionalDependencies).some((name) => name.includes("linux-x64"));
}

// A file's name in stack traces, and under /quorate.
function nameOf(file) {
  if (isWithin(file, LIBRARY)) return `node_modules/quorate/${withSlashes(path.relative(LIBRARY, file))}`;
  return withSlashes(file).replace(/^.*?\/(?=node_modules\/)/, "");
}

const throwing = (message, code) => ({ contents: `throw Object.assign(new Error(${JSON.stringify(message)}), { code: "${code}" }); exports.unreached = 0;` });

// An esbuild plugin for what cannot be bundled. As in Node.js, that is an error only once it is loaded:
// many packages try an addon or an optional package, and go on without it.
const failingLate = {
  name: "failing-late",
  setup(build) {
    build.onResolve({ filter: /^[^./]|\.node$/ }, async ({ path: specifier, importer, resolveDir, kind, pluginData }) => {
      if (pluginData === UNASSISTED || kind === "entry-point" || specifier.startsWith("quorate:")) return undefined;

      const user = packageOf(importer)?.name;
      const failure = (message, code) => ({ path: `${specifier} in ${user}`, namespace: "failing", pluginData: throwing(message, code) });
      if (specifier.endsWith(".node") && specifier.startsWith(".")) return failure(nativeCode(`the package ${user}`), "ERR_DLOPEN_FAILED");

      const { errors } = await build.resolve(specifier, { importer, resolveDir, kind, pluginData: UNASSISTED });
      if (errors.length === 0) return undefined;
      return failure(`Cannot find module '${specifier}', which ${user} imports; add it to package.json, so that the sandbox has it`, "MODULE_NOT_FOUND");
    });

    build.onLoad({ filter: /./, namespace: "failing" }, ({ pluginData }) => pluginData);

    const natives = new Map();
    build.onLoad({ filter: /./, namespace: "file" }, ({ path: file }) => {
      const owner = packageOf(file);
      if (!owner || file.endsWith(".json")) return undefined;

      if (!natives.has(owner.folder)) natives.set(owner.folder, isNative(owner));
      if (natives.get(owner.folder) || file.endsWith(".node")) return throwing(nativeCode(`the package ${owner.name}`), "ERR_DLOPEN_FAILED");
      return CODE.test(file) ? undefined : throwing(`the sandbox cannot load ${nameOf(file)} as a module`, "ERR_UNKNOWN_FILE_EXTENSION");
    });
  },
};

// An esbuild plugin that bundles `quorate/ai` with the user's `ai`, and with the interpreter's classes.
const libraryAi = (aiFile) => ({
  name: "library-ai",
  setup(build) {
    build.onResolve({ filter: /^quorate\/ai$/ }, () => ({ path: AI_ENTRY }));
    build.onResolve({ filter: /^(ai|\.\.\/workflow\/api\.js)$/ }, ({ path: specifier, importer }) => {
      if (!isWithin(importer, LIBRARY)) return undefined;
      if (specifier !== "ai") return { path: "quorate", namespace: "sandbox" };
      return aiFile ? { path: aiFile } : { errors: [{ text: "a package imports quorate/ai; import it in the worker too" }] };
    });
  },
});

async function linkEntries(files, options) {
  const waiting = new Set();
  for (;;) {
    const lines = files.map((file, at) => {
      const name = JSON.stringify(file);
      return `$entries.push(${waiting.has(at) ? `settling(() => import(${name}))` : `() => require(${name})`});`;
    });

    try {
      return { waiting, linked: await link({ ...options, stdin: { contents: [...lines, SETTLING].join("\n"), resolveDir: options.absWorkingDir } }) };
    } catch (error) {
      if (!error.errors) throw error;

      const needsAwait = error.errors.filter(({ text, location }) => location?.file === "<stdin>" && text.includes("top-level await"));
      if (needsAwait.length === 0) throw new Refusal(error.errors.slice(0, 5).map(describeMessage).join("\n"));
      for (const { location } of needsAwait) waiting.add(location.line - 1);
    }
  }
}

// The names that an ES module exports. They are `open` if it passes on those of a CommonJS module.
async function exportsOf(file, options) {
  const { metafile, outputFiles } = await link({ ...options, entryPoints: [file], sourcemap: false, minifyWhitespace: true });
  return { names: Object.values(metafile.outputs)[0].exports, isOpen: outputFiles[0].text.includes("__reExport(") };
}

async function build({ files, aiFile }, known) {
  const absWorkingDir = withSlashes(aiFile ?? files[0]).replace(/\/node_modules\/.*/, "");
  const readers = new Set();
  const onLocated = (file, text) => void (packageOf(file) && ASKS_FOR_FILES.test(text) && readers.add(packageOf(file).folder));
  const placeOf = (file) => `/quorate/${nameOf(file)}`;
  const options = {
    head: "($sandbox) =>",
    prologue: `${locationPrologue("/quorate/packages.js")} var $entries = [];`,
    epilogue: "return $entries;",
    absWorkingDir,
    define: LOCATION_DEFINES,
    plugins: [libraryAi(aiFile), sandboxImports(known, { isStrict: false }), failingLate, locations({ placeOf, onLocated })],
  };

  const readable = await linkEntries(files, options);
  const isLarge = readable.linked.outputFiles[0].contents.length > READABLE_BYTES_MAX;
  const { linked, waiting } = isLarge ? await linkEntries(files, { ...options, minifyIdentifiers: true, minifySyntax: true }) : readable;
  const { inputs, outputs } = linked.metafile;
  const entries = await Promise.all(
    files.map(async (file, at) => {
      const isModule = inputs[withSlashes(path.relative(absWorkingDir, file))]?.format === "esm";
      return isModule ? { ...(await exportsOf(file, options)), isAsync: waiting.has(at) } : {};
    }),
  );

  const dataFiles = [...readers].flatMap((folder) => filesIn(folder, (name) => name === "node_modules")).filter((file) => !NO_DATA.test(file));
  const sizes = {};
  const parts = Object.entries(Object.values(outputs)[0].inputs).map(([file, { bytesInOutput }]) => [file, bytesInOutput]);
  for (const [file, bytes] of [...parts, ...dataFiles.map((one) => [one, fs.statSync(one).size])]) {
    const name = packageOf(file)?.name;
    if (name) sizes[name] = (sizes[name] ?? 0) + bytes;
  }

  return {
    ...(await finish(linked, { name: "packages.js", nameOf: (source) => nameOf(path.resolve(absWorkingDir, source)) })),
    entries,
    modules: modulesIn(linked.metafile),
    usesClient: usesClient(linked.outputFiles[0].text),
    data: Object.fromEntries(dataFiles.map((file) => [nameOf(file), file])),
    sizes,
    read: [...Object.keys(inputs).map((file) => path.resolve(absWorkingDir, file)).filter(fs.existsSync), ...dataFiles],
  };
}

const stampOf = (files) => files.map((file) => fs.statSync(file, { throwIfNoEntry: false })).map((stats) => stats && [stats.ino, stats.size, stats.mtimeMs]);

/**
 * Bundles `files`. Returns the script's `text` and `lines`, what each of the `entries` exports, the
 * `modules` and the `data` files that the packages need, and their `sizes`.
 */
export async function bundlePackages(wanted, known) {
  const key = digestOf(modulesDigest(), known.quorate, wanted);
  const buildWithStamp = async () => {
    const bundle = await build(wanted, known);
    return { ...bundle, stamp: digestOf(stampOf(bundle.read)) };
  };

  // The user's own node_modules can change. The state of a bundle's files then names its successor.
  let bundle = await cachedValue("bundles", key, buildWithStamp);
  for (let state; (state = digestOf(stampOf(bundle.read))) !== bundle.stamp; ) {
    bundle = await cachedValue("bundles", digestOf(key, bundle.stamp, state), buildWithStamp);
  }
  return bundle;
}
