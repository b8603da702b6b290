/** `build.mjs` generates this module. Bundlers and minifiers leave its strings as they are. */

/** The core's WebAssembly module, compressed with gzip, in base64. */
export const MODULE: string;

/** `thread.ts` and the modules that it imports, as one script. */
export const THREAD_SCRIPT: string;
