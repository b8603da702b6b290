// Outgoing connections. Nothing can listen, so there is no `Server`.

import { readArguments } from "../net/arguments.js";
import { Socket } from "../net/socket.js";

export { isIP, isIPv4, isIPv6 } from "../net/addresses.js";

export function connect(...args) {
  const { options, listener } = readArguments(args);
  const socket = new Socket(options);
  if (options.timeout) socket.setTimeout(options.timeout);
  return socket.connect(options, listener);
}

export { connect as createConnection, Socket, Socket as Stream };
