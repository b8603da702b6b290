/** Tells which of the program's modules are calling this library. */

import { findSourceMap } from "node:module";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";

// Enough to get from the library, through a few helpers, to a module's loader.
const FRAMES_MAX = 40;
// In a bundle, this library's frames cannot be told from the program's.
const LIBRARY_URL = /^(file:\/\/.*\/)worker\/call-sites\.js$/.exec(import.meta.url)?.[1];
// The name that webpack's development builds give to a module, with Next.js's layer.
const WEBPACK_MODULE = /^webpack(?:-internal)?:\/\/[^/]*\/(?:\([^/]*\)\/)?(.*)/;
// The functions by which Node.js, webpack, Turbopack and Vite evaluate a module or a script.
const LOADER = /_compile$|__webpack_require__|instantiateModule|runInlinedModule|runIn\w*Context/;

/** Whether this is one of this library's own modules. */
export function isInLibrary(file: string): boolean {
  return LIBRARY_URL !== undefined && file.startsWith(fileURLToPath(LIBRARY_URL));
}

export interface Frame {
  /** The path of the module's file, or else the script's name. */
  file: string;
  line: number;
  /** Differs if the module was edited, or imported under another URL. */
  edition: string;
  /** Whether this is the top level of a module that is being loaded. */
  isLoading: boolean;
}

/** Older releases of Node.js, and other runtimes, lack these methods. */
type Optional = "getScriptHash" | "getScriptNameOrSourceURL";
type CallSite = Omit<NodeJS.CallSite, Optional> & Partial<Record<Optional, () => string | null>>;

/** The program's frames, from the innermost. */
export function programFrames(): Frame[] {
  const sites = callSites();
  return sites.flatMap((site, index) => {
    const script = site.getScriptNameOrSourceURL?.() ?? site.getFileName();
    if (!script || script.startsWith("node:")) return [];

    const file = originalFile(script, site) ?? fileOf(script);
    if (isInLibrary(file)) return [];

    return {
      file,
      line: site.getLineNumber() ?? 0,
      edition: `${script} ${site.getScriptHash?.()}`,
      isLoading: LOADER.test(sites[index + 1]?.getFunctionName() ?? ""),
    };
  });
}

function callSites(): CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  try {
    // Unlike an assignment, this does not throw if `Error` is frozen.
    Reflect.set(Error, "stackTraceLimit", FRAMES_MAX);
    Reflect.set(Error, "prepareStackTrace", (_: Error, sites: CallSite[]) => sites);
    const stack: unknown = new Error().stack;
    return Array.isArray(stack) ? (stack as CallSite[]) : [];
  } finally {
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
    Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  }
}

function fileOf(script: string): string {
  if (script.startsWith("file:")) return fileURLToPath(script);

  const [, path] = WEBPACK_MODULE.exec(script) ?? [];
  return path === undefined ? script : resolve(path);
}

/** A development server's chunks hold many modules, and are renamed as those change. */
function originalFile(script: string, site: CallSite): string | undefined {
  if (process.env.NODE_ENV !== "development" || WEBPACK_MODULE.test(script)) return undefined;

  const [line, column] = [site.getLineNumber() ?? 1, site.getColumnNumber() ?? 1];
  const entry = findSourceMap(script)?.findEntry(line - 1, column - 1);
  const source = entry && "originalSource" in entry ? entry.originalSource : undefined;
  return source?.startsWith("file:") ? fileURLToPath(source) : undefined;
}
