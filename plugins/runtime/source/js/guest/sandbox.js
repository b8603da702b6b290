// Reads the deployment's files, which the node serves to this instance alone.

import { Buffer } from "../node/buffer.js";
import { Exchange } from "../target/runtime/starlingmonkey/exchange.js";

const ROUTES = { app: "files", quorate: "packages" };

// Read before the user's code runs, which may change the variable.
let node;

/**
 * Reads a file under /app or /quorate, and returns `undefined` if there is none. Nothing else runs
 * meanwhile, so a getter can call this.
 */
export function readFile(path) {
  node ??= new URL(process.env.QUORATE_URL);
  const [, folder, ...names] = path.split("/");
  const pathname = `/sandbox/${ROUTES[folder]}/${names.map(encodeURIComponent).join("/")}`;
  const exchange = new Exchange("GET", { protocol: node.protocol, host: node.host, pathname, search: "" }, []);

  try {
    exchange.finish();
    const { status, parts } = exchange.readBlocking();
    if (status === 404) return undefined;

    const content = Buffer.concat(parts);
    if (status >= 300) throw new Error(`the node answered ${pathname} with ${status}: ${content}`);
    return content;
  } finally {
    exchange.close();
  }
}
