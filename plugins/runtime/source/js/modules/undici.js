// The package `undici` is the `fetch` of Node.js, on sockets and WebAssembly. Here it is the sandbox's `fetch`.

import { refuseOptions } from "../guest/errors.js";
import { refusing } from "../guest/shapes.js";

export const { fetch, File, FormData, Headers, Request, Response } = globalThis;

/** The node holds the connections, so an agent can only stand for the default. */
export class Agent {
  constructor(options) {
    refuseOptions("undici's Agent", options?.connect, ["ca", "cert", "key", "lookup", "pfx", "socketPath"]);
  }

  async close() {}
  async destroy() {}
}

const lacking = (name) => refusing(`${name} of undici`);

export const Client = lacking("Client");
export const Dispatcher = lacking("Dispatcher");
export const EnvHttpProxyAgent = lacking("EnvHttpProxyAgent");
export const EventSource = lacking("EventSource");
export const getGlobalDispatcher = lacking("getGlobalDispatcher");
export const Pool = lacking("Pool");
export const ProxyAgent = lacking("ProxyAgent");
export const request = lacking("request");
export const setGlobalDispatcher = lacking("setGlobalDispatcher");
export const stream = lacking("stream");
export const WebSocket = lacking("WebSocket");
