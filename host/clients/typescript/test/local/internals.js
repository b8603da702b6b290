// Loads the modules that the package does not export.
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

/** The folder of the compiled modules. */
export const LIBRARY = new URL(".", pathToFileURL(createRequire(import.meta.url).resolve("quorate")));

export const internal = (module) => import(new URL(module, LIBRARY));
