// What `node:http` and `node:https` share. Both are clients only.

import { EventEmitter } from "node:events";
import { urlToHttpOptions } from "node:url";

import { withCode } from "../../guest/errors.js";

/** Returns the `Agent`, `globalAgent`, `request` and `get` of a protocol. `Base` is the class that its agents extend. */
export function clientOf(protocol, ClientRequest, Base = EventEmitter) {
  // The node pools the connections, so an agent only holds options. Older packages call this without `new`.
  function Agent(options) {
    const agent = this instanceof Agent ? this : Object.create(Agent.prototype);
    EventEmitter.call(agent);
    return Object.assign(agent, {
      protocol,
      defaultPort: protocol === "https:" ? 443 : 80,
      options: { ...options },
      keepAlive: options?.keepAlive ?? false,
      maxSockets: options?.maxSockets ?? Infinity,
      requests: {},
      sockets: {},
      freeSockets: {},
    });
  }
  Object.setPrototypeOf(Agent.prototype, Base.prototype).destroy = () => undefined;

  function request(...args) {
    const onResponse = typeof args.at(-1) === "function" ? args.pop() : undefined;
    if (typeof args[0] === "string" || args[0] instanceof URL) args[0] = urlToHttpOptions(new URL(args[0]));

    const options = Object.assign({}, ...args);
    options.protocol ||= protocol;
    if (options.protocol !== protocol) {
      throw withCode("ERR_INVALID_PROTOCOL", new TypeError(`Protocol "${options.protocol}" not supported. Expected "${protocol}"`));
    }
    return new ClientRequest(options, onResponse);
  }

  return { Agent, globalAgent: new Agent({ keepAlive: true }), request, get: (...args) => request(...args).end() };
}
