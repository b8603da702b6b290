/**
 * Finds the application's files that a file imports.
 *
 * Node.js does not list the modules that it has loaded, and such a list would depend on what has run
 * so far. So this reads the specifiers from the text. It errs towards finding too much.
 */

import { readdirSync, readFileSync, realpathSync, statSync } from "node:fs";
import { dirname, join, resolve } from "node:path";

const SPECIFIER = /\b(?:from|import|require)\s*(?:\(\s*)?["'`]([^"'`\n]+)["'`]/g;
const TYPESCRIPT = [".ts", ".tsx", ".mts", ".cts"];
const JAVASCRIPT = [".js", ".jsx", ".mjs", ".cjs"];
const SCRIPT = /\.[cm]?[jt]sx?$/;
// A chain of `extends` that is longer than this is a cycle.
const CONFIGS_MAX = 8;

/** Maps specifiers to paths, as `paths` in tsconfig.json and `imports` in package.json do. */
interface Aliases {
  folder: string;
  targets: Record<string, unknown>;
}

export function isInPackage(file: string): boolean {
  return /[\\/]node_modules[\\/]/.test(file);
}

export function readText(file: string): string | undefined {
  try {
    return readFileSync(file, "utf8");
  } catch {
    return undefined;
  }
}

export class Imports {
  // By folder. Most files share theirs with others.
  readonly #aliases = new Map<string, Aliases[]>();

  /** The real paths of the files that `file`, whose content is `text`, imports. */
  of(file: string, text: string): string[] {
    if (file.endsWith(".json")) return [];

    const specifiers = new Set([...text.matchAll(SPECIFIER)].map(([, specifier = ""]) => specifier));
    return [...specifiers].flatMap((specifier) => {
      try {
        return this.#resolve(specifier, file).map((found) => realpathSync(found));
      } catch {
        // The text only looked like an import, or names a file that this process may not read.
        return [];
      }
    });
  }

  #resolve(specifier: string, importer: string): string[] {
    const folder = dirname(importer);
    if (specifier.startsWith(".")) {
      // A computed import, such as `./handlers/${name}.js`, may load any script of its folder.
      const [, start] = /^(.*\/)[^/]*\$\{/.exec(specifier) ?? [];
      return start ? scriptsIn(resolve(folder, start)) : find([resolve(folder, specifier)], importer);
    }
    if (specifier.startsWith("node:") || /\s/.test(specifier)) return [];

    const aliased = this.#aliasesIn(folder).flatMap((aliases) => targetsOf(specifier, aliases));
    const own = find(aliased, importer);
    return own.length > 0 ? own : find(inWorkspace(specifier, importer), importer);
  }

  #aliasesIn(folder: string): Aliases[] {
    let aliases = this.#aliases.get(folder);
    if (aliases) return aliases;

    const { imports } = readJson(join(folder, "package.json"));
    const parent = dirname(folder);
    aliases = [
      ...["tsconfig.json", "jsconfig.json"].flatMap((name) => compilerPaths(join(folder, name))),
      ...(imports ? [{ folder, targets: imports as Aliases["targets"] }] : []),
      ...(parent === folder ? [] : this.#aliasesIn(parent)),
    ];
    this.#aliases.set(folder, aliases);
    return aliases;
  }
}

/** The first of these paths that is a file, possibly with another extension. */
function find(paths: readonly string[], importer: string): string[] {
  // TypeScript's imports name the compiled file, which may be stale.
  const isTypeScript = /\.[cm]?tsx?$/.test(importer);
  const extensions = isTypeScript ? [...TYPESCRIPT, ...JAVASCRIPT] : [...JAVASCRIPT, ...TYPESCRIPT];

  for (const path of paths) {
    const stem = path.replace(SCRIPT, "");
    const candidates = [
      ...(isTypeScript ? [] : [path]),
      ...extensions.map((extension) => stem + extension),
      path,
      `${path}.json`,
      ...extensions.map((extension) => join(path, `index${extension}`)),
    ];
    const found = candidates.find(isFile);
    if (found) return [found];
  }
  return [];
}

function isFile(path: string): boolean {
  return statSync(path, { throwIfNoEntry: false })?.isFile() ?? false;
}

function foldersAbove(path: string): string[] {
  const parent = dirname(path);
  return parent === path ? [] : [parent, ...foldersAbove(parent)];
}

function scriptsIn(folder: string): string[] {
  const names = readdirSync(folder).filter((name) => SCRIPT.test(name));
  return names.sort().map((name) => join(folder, name));
}

/** The entry points of a package that is linked from outside `node_modules`, as in a monorepo. */
function inWorkspace(specifier: string, importer: string): string[] {
  const [, name = "", subpath = ""] = /^((?:@[^/]+\/)?[^/]+)(.*)/.exec(specifier) ?? [];
  const manifestIn = (folder: string) => join(folder, "node_modules", name, "package.json");
  const manifest = foldersAbove(importer).map(manifestIn).find(isFile);
  if (!manifest || isInPackage(realpathSync(manifest))) return [];

  const folder = dirname(manifest);
  const { exports, module, main } = readJson(manifest);
  const hasSubpaths = Object.keys(Object(exports) as object).some((key) => key.startsWith("."));
  const targets = hasSubpaths ? (exports as Aliases["targets"]) : { ".": [exports, module, main] };
  return [...targetsOf(`.${subpath}`, { folder, targets }), folder + subpath];
}

function targetsOf(specifier: string, { folder, targets }: Aliases): string[] {
  return Object.entries(targets).flatMap(([pattern, target]) => {
    const [start = "", end] = pattern.split("*");
    const matches =
      end === undefined ? specifier === start : specifier.startsWith(start) && specifier.endsWith(end);
    if (!matches) return [];

    const middle = specifier.slice(start.length, specifier.length - (end?.length ?? 0));
    return pathsIn(target).map((path) => resolve(folder, path.replace("*", middle)));
  });
}

/** The paths in a target, which may be a list or have conditions. */
function pathsIn(target: unknown): string[] {
  if (typeof target === "string") return [target];
  const branches = Object.entries(Object(target) as object);
  return branches.flatMap(([condition, inner]) => (condition === "types" ? [] : pathsIn(inner)));
}

function compilerPaths(file: string, depth = 0): Aliases[] {
  const config = readJson(file);
  const { baseUrl, paths } = (config.compilerOptions ?? {}) as { baseUrl?: string; paths?: object };
  const folder = resolve(dirname(file), baseUrl ?? ".");
  const own = { folder, targets: { ...paths, ...(baseUrl !== undefined && { "*": "*" }) } };

  const bases = depth < CONFIGS_MAX ? pathsIn(config.extends) : [];
  const inherited = bases.map((base) => resolve(dirname(file), base.replace(/(\.json)?$/, ".json")));
  return [own, ...inherited.flatMap((base) => compilerPaths(base, depth + 1))];
}

/** Accepts comments and trailing commas, as tsconfig.json may have. A missing file has no fields. */
function readJson(file: string): Record<string, unknown> {
  const text = (readText(file) ?? "{}")
    .replace(/("(?:[^"\\]|\\.)*")|\/\/.*|\/\*[^]*?\*\//g, "$1")
    .replace(/("(?:[^"\\]|\\.)*")|,(?=\s*[}\]])/g, "$1");
  try {
    return Object(JSON.parse(text)) as Record<string, unknown>;
  } catch {
    return {};
  }
}
