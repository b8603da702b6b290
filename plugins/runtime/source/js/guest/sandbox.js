// Reads the deployed source, which the node serves to this instance alone.

import { Exchange } from "../target/runtime/starlingmonkey/exchange.js";

// Read before the user's code runs, which may change the variable.
let node;

/** Reads a file of the source's archive. Nothing else runs meanwhile, so a getter can call this. */
export function readFile(name) {
  node ??= new URL(process.env.QUORATE_URL);
  const pathname = `/sandbox/files/${name}`;
  const exchange = new Exchange("GET", { protocol: node.protocol, host: node.host, pathname, search: "" }, []);

  try {
    exchange.finish();
    const { status, parts } = exchange.readBlocking();
    const text = Buffer.concat(parts).toString();
    if (status >= 300) throw new Error(`the node answered ${pathname} with ${status}: ${text}`);
    return text;
  } finally {
    exchange.close();
  }
}
