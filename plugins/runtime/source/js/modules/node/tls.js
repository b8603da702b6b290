// TLS as a client. The node does the handshake and the encryption.

import { readArguments } from "../net/arguments.js";
import { SecureContext } from "../tls/context.js";
import { TLSSocket } from "../tls/socket.js";

export { checkServerIdentity } from "../tls/identity.js";
export { SecureContext, TLSSocket };

export const createSecureContext = (options) => new SecureContext(options);

export function connect(...args) {
  const { options, listener } = readArguments(args);
  const socket = new TLSSocket(options.socket, options);
  if (listener) socket.once("secureConnect", listener);
  return socket._begin(options);
}
