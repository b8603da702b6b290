/** Derives a worker's default version from the application's code. */

import { createHash } from "node:crypto";

import { type Frame, isInLibrary } from "./call-sites.js";
import { Imports, isInPackage, readText } from "./imports.js";

const VERSION_DIGITS = 12;

/** The code behind one worker. No path enters its hash, so equal code has it on every machine. */
export class Code {
  readonly #files = new Set<string>();
  // Their text covers the handlers that have no file, or whose file no import names.
  readonly #handlers: [capability: string, handler: unknown][] = [];

  /** Adds the files of the program that is creating the worker, or adding a handler. */
  addCallers(frames: readonly Frame[]): void {
    // An application may itself be installed as a package, so the direct caller always counts.
    const own = frames.filter(({ file }, depth) => depth === 0 || !isInPackage(file));
    for (const { file } of own) this.#files.add(file);
  }

  addHandler(capability: string, handler: unknown): void {
    this.#handlers.push([capability, handler]);
  }

  version(): string {
    const hash = createHash("sha256");
    // Git may have changed the ends of lines at checkout.
    const add = (text: string) => hash.update(`${text.replaceAll("\r\n", "\n")}\0`);
    for (const [capability, handler] of this.#handlers) add(`${capability}\0${String(handler)}`);

    // The loop also visits the files that it adds.
    const files = new Set([...this.#files].flatMap((file) => [file, ...buildIdOf(file)]));
    const imports = new Imports();
    for (const file of files) {
      const text = readText(file);
      if (text === undefined) continue;

      add(text);
      for (const imported of imports.of(file, text)) {
        const isOwn = isInPackage(file) || !isInPackage(imported);
        if (isOwn && !isInLibrary(imported)) files.add(imported);
      }
    }
    return hash.digest("hex").slice(0, VERSION_DIGITS);
  }
}

/** A production build of Next.js loads its chunks by number, so only its id covers all of them. */
function buildIdOf(file: string): string[] {
  const [build] = /^.*[\\/]\.next[\\/]/.exec(file) ?? [];
  return build ? [`${build}BUILD_ID`] : [];
}
