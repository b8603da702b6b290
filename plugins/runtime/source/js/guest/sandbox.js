// Requests to the routes under /sandbox, which the node serves to this instance alone.

import { Exchange } from "../target/runtime/starlingmonkey/exchange.js";

// Read before the user's code runs, which may change the variable.
let node;

function start(method, path) {
  node ??= new URL(process.env.QUORATE_URL);
  return new Exchange(method, { protocol: node.protocol, host: node.host, pathname: `/sandbox/${path}`, search: "" }, []);
}

function toText(path, status, parts) {
  const text = Buffer.concat(parts).toString();
  if (status >= 300) throw new Error(`the node answered /sandbox/${path} with ${status}: ${text}`);
  return text;
}

/** Returns the response's text, and a function that abandons the request. */
export function ask(method, path, body) {
  const exchange = start(method, path);
  const close = () => exchange.close(new Error("the request was abandoned"));

  async function read() {
    if (body) await exchange.write(body);
    exchange.finish();

    const { status } = await exchange.head();
    const parts = [];
    for (let part; (part = await exchange.read()); ) parts.push(part);
    return toText(path, status, parts);
  }
  return { text: read().finally(close), close };
}

/** Reads a file of the source's archive. Nothing else runs meanwhile, so a getter can call this. */
export function readFile(name) {
  const exchange = start("GET", `files/${name}`);
  try {
    exchange.finish();
    const { status, parts } = exchange.readBlocking();
    return toText(`files/${name}`, status, parts);
  } finally {
    exchange.close();
  }
}
