// What the library imports from the modules that the snapshot lacks. A worker gets those of modules/.

function noFiles() {
  throw new Error("a hosted worker has no files");
}

// node:fs and node:path, for the CLI's context file and for credentials in files.
export const existsSync = () => false;
export const join = (...parts) => parts.join("/");
export { noFiles as parse, noFiles as readFileSync, noFiles as resolve, noFiles as statSync };

// The same modules, for the default version of a worker. A hosted worker has its deployment's.
export { noFiles as dirname, noFiles as readdirSync, noFiles as realpathSync };

// node:os
export const homedir = () => "/";
export const hostname = () => "sandbox";

// node:module, for the optional OpenTelemetry and the default version.
export { noFiles as createRequire, noFiles as findSourceMap };

// node:stream, to recognise a handler that returns a stream.
export const Readable = { [Symbol.hasInstance]: (value) => value._readableState !== undefined };

// node:url
export const fileURLToPath = (url) => decodeURIComponent(new URL(url).pathname);
