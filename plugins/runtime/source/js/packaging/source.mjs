// Bundles the user's own code into one script, which asks the loader for each package.

import fs from "node:fs";
import path from "node:path";

import { ignoredFiles, INCLUDE_FILE, WAY_OUT } from "./ignored.mjs";
import { AI_ENTRY, describeMessage, modulesIn, sandboxImports, usesClient } from "./imports.mjs";
import { LOCATION_DEFINES, locationPrologue, locations } from "./locations.mjs";
import { isNative, nativeCode } from "./packages.mjs";
import { packageOf, withSlashes } from "./places.mjs";
import { Refusal } from "./refusal.mjs";
import { UNASSISTED } from "./resolver.mjs";
import { finish, link } from "./script.mjs";

const DOTENV = "dotenv has no effect in the sandbox, which has no .env file; pass variables with --env and --secret";

// Returns the module that stands for an entry of packaging/packages.mjs. The bundler compiles each use of
// a CommonJS module's export to a property access, so the bindings stay live.
function standIn(index, { names, isOpen, isAsync }, part) {
  const load = `$sandbox.package(${index})`;
  if (part === "evaluation") return `await ${load};`;
  if (part === "exports" || !names) return `module.exports = ${load};`;

  const exports = `"quorate:exports/${index}"`;
  return [
    isAsync ? `import "quorate:evaluation/${index}";` : "",
    `export { ${names.map((name) => JSON.stringify(name)).join(", ")} } from ${exports};`,
    isOpen ? `export * from ${exports};` : "",
  ].join("");
}

export class Source {
  #entry;
  #resolver;
  #known;
  #watched;
  // The files of packages that the code imports, and the one behind `ai` if it imports `quorate/ai`.
  #imported = new Set();
  #aiFile;

  /** `known` is that of packaging/imports.mjs. Each local file is added to `watched`, also if a build fails. */
  constructor(entry, resolver, known, watched) {
    this.#entry = fs.realpathSync(entry);
    this.#resolver = resolver;
    this.#known = known;
    this.#watched = watched;
  }

  /** Refuses what the sandbox cannot run. Returns the argument for `bundlePackages`, and the `modules` in use. */
  async examine() {
    const { metafile, warnings, outputFiles } = await this.#link(undefined);
    for (const warning of warnings) console.error(`warning: ${describeMessage(warning)}`);

    const local = Object.keys(metafile.inputs).filter((file) => fs.existsSync(file));
    this.#refuseHidden(metafile.inputs, local);
    this.#refuseIgnored(local);

    const wanted = { files: [...this.#imported].sort(), aiFile: this.#aiFile };
    return { wanted, modules: modulesIn(metafile), usesClient: usesClient(outputFiles[0].text) };
  }

  /** Returns the script's `text` and `lines`. `entries` describes each of the `files` of packages. */
  async bundle(files, entries) {
    return finish(await this.#link({ files, entries }), { name: "worker.js", nameOf: (source) => source });
  }

  async #link(packages) {
    const folder = path.dirname(this.#entry);
    const placeOf = (file) => path.posix.join("/app", withSlashes(path.relative(folder, file)));
    const plugins = [
      this.#ownFiles(),
      sandboxImports(this.#known, { isStrict: !packages }),
      locations({ placeOf, entry: this.#entry }),
      this.#packageImports(packages),
    ];

    try {
      return await link({
        head: "async ($sandbox) =>",
        prologue: locationPrologue(placeOf(this.#entry)),
        stdin: { contents: 'import "quorate:entry";' },
        define: LOCATION_DEFINES,
        plugins,
      });
    } catch (error) {
      if (!error.errors) throw error;
      const failure = error.errors.find(({ detail }) => detail instanceof Error)?.detail;
      throw failure ?? new Refusal(error.errors.slice(0, 5).map(describeMessage).join("\n"));
    }
  }

  // An esbuild plugin that finds the entry, and notes each file.
  #ownFiles() {
    const setup = (build) => {
      build.onResolve({ filter: /^quorate:entry$/ }, () => ({ path: this.#entry, sideEffects: true }));
      build.onLoad({ filter: /./, namespace: "file" }, ({ path: file }) => void this.#watched.add(file));
    };
    return { name: "own-files", setup };
  }

  // An esbuild plugin that leaves the packages out. Before they are bundled, it only notes them.
  #packageImports(packages) {
    const setup = (build) => {
      build.onResolve({ filter: /^quorate:(exports|evaluation)\// }, ({ path: name }) => {
        const [part, index] = name.slice("quorate:".length).split("/");
        return { path: part, suffix: `?${index}`, namespace: "package", pluginData: { part } };
      });

      build.onResolve({ filter: /^[^./]|node_modules\/|\.node$/ }, async (request) => {
        if (request.pluginData === UNASSISTED) return undefined;

        const { file, problem } = await this.#locate(build, request);
        // The names that `createRequire` seems to get are only guesses.
        if (problem) return request.namespace === "links" ? { external: true } : { errors: [{ text: problem }] };
        if (file !== AI_ENTRY && !packageOf(file)) return { path: file };

        this.#imported.add(file);
        if (!packages) return { external: true, warnings: packageOf(file)?.name === "dotenv" ? [{ text: DOTENV }] : [] };

        const index = packages.files.indexOf(file);
        const part = request.kind === "require-call" ? "exports" : undefined;
        return { path: part ?? request.path, suffix: `?${index}`, namespace: "package", pluginData: { part } };
      });

      build.onLoad({ filter: /./, namespace: "package" }, ({ suffix, pluginData: { part } }) => {
        const index = Number(suffix.slice(1));
        return { contents: standIn(index, packages.entries[index], part) };
      });
    };
    return { name: "package-imports", setup };
  }

  async #locate(build, request) {
    const isAi = request.path === "quorate/ai";
    const specifier = isAi ? "ai" : request.path;
    if (/^\..*\.node$/.test(specifier)) return { problem: nativeCode(specifier) };

    const file = await this.#resolver.resolve(build, isAi ? { ...request, path: specifier, kind: "import-statement" } : request);
    if (!file) return { problem: `cannot find ${specifier}; add its package to package.json with \`${this.#resolver.tool} install\`` };

    const owner = packageOf(file);
    if (owner && isNative(owner)) return { problem: nativeCode(`the package ${owner.name}`) };

    if (isAi) this.#aiFile = file;
    return { file: isAi ? AI_ENTRY : file };
  }

  #refuseHidden(inputs, local) {
    const isHidden = (file) => local.includes(file) && /(^|\/)\.[^./]/.test(file);
    for (const importer of local) {
      const hidden = inputs[importer].imports.find(({ path: file }) => isHidden(file));
      if (!hidden) continue;
      throw new Refusal(`${importer} imports ${hidden.path}, but hidden files are never uploaded; rename it, or pass its values with --env and --secret`);
    }
  }

  // A bundle has only imported files, so leaving one out would break it.
  #refuseIgnored(local) {
    const ignored = ignoredFiles(this.#entry, local.map((file) => path.resolve(file)));
    if (ignored.length === 0) return;

    this.#watched.add(path.join(path.dirname(this.#entry), INCLUDE_FILE));
    throw new Refusal(`the worker imports ${ignored.join(", ")}, which git ignores, so it is not uploaded; ${WAY_OUT}`);
  }
}
