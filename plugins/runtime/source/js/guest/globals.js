// Installs the globals that a worker expects of Node.js. Must run before the library loads.

import "./collector.js";
import "./namespaces.js";
import "./promises.js";
import "./lowering.js";
import "./reflection.js";
import "./unicode.js";
import "./strings.js";
import "./stack.js";
import "./dates.js";
import "./locales.js";
import "./web/abort.js";
import "./web/corrections.js";
import "./web/streams.js";

import { Buffer } from "../node/buffer.js";
import console from "../node/console.js";
import * as timers from "../node/timers.js";
import { defaults } from "../target/runtime/starlingmonkey/fetch.js";
import { define, defineLazily } from "./define.js";
import { loader } from "./modules.js";
import { shapes } from "./namespaces.js";
import { complete, refusing } from "./shapes.js";

// Packages take these as signs of a browser.
const WEB_WORKER_GLOBALS = ["self", "location", "WorkerLocation", "addEventListener", "removeEventListener", "dispatchEvent"];
for (const name of WEB_WORKER_GLOBALS) delete globalThis[name];

define(globalThis, { ...timers, Buffer, console, global: globalThis });

defaults.statusTexts = shapes.modules.http.constants.STATUS_CODES;
defaults.headers = {
  accept: "*/*",
  "accept-language": "*",
  "sec-fetch-mode": "cors",
  "user-agent": "node",
  "accept-encoding": "gzip, deflate",
};

// The engine's `crypto.subtle` has few algorithms, but its digests are native code.
const { digest } = SubtleCrypto.prototype;
const subtle = { digest: digest.bind(crypto.subtle), [Symbol.toStringTag]: "SubtleCrypto" };
for (const name of shapes.subtle.functions) {
  subtle[name] ??= async (...args) => loader.feature("crypto/subtle", "crypto.subtle")[name](...args);
}
Object.defineProperty(crypto, "subtle", { value: subtle, enumerable: true });
defineLazily(globalThis, "CryptoKey", () => loader.feature("crypto/subtle", "CryptoKey").CryptoKey);

complete(performance, shapes.performance, (name) => `performance.${name}`);
process.getBuiltinModule = (name) => (loader.isBuiltin(name) ? loader.requireFrom("/app/")(name) : undefined);
complete(process, shapes.modules.process, (name) => `process.${name}`);
for (const name of shapes.globals.functions) if (!(name in globalThis)) define(globalThis, { [name]: refusing(name) });
