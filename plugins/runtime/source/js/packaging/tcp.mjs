// Stands in for modules/net/handle.js while a deploy runs the user's code in this process.
//
// Many clients begin to connect as they are made, and the deploying machine often cannot reach their server.
// So a connection is made only if the code does not get to `run` without it.

import net from "node:net";
import tls from "node:tls";

import { errorOf } from "../modules/net/errors.js";

const FROM_HERE = "a deploy runs the code up to run() on this machine, so connect in a handler if only the nodes can reach the server";

const nameOf = ({ host, port }) => `${net.isIPv6(host) ? `[${host}]` : host}:${port}`.toLowerCase();

// This only makes the deploy fail early. The node enforces the rules.
function allows(rule, name) {
  const allowed = rule.toLowerCase();
  return allowed.startsWith("*.") ? name.endsWith(allowed.slice(1)) : name === allowed;
}

function peerOf(socket) {
  const { remoteAddress: address, remotePort: port, localAddress, localPort } = socket;
  if (!socket.encrypted) return { address, port, localAddress, localPort };

  const session = {
    version: socket.getProtocol(),
    cipher: socket.getCipher().standardName,
    alpn: socket.alpnProtocol || undefined,
    certificates: [socket.getPeerCertificate().raw],
  };
  return { address, port, localAddress, localPort, tls: session };
}

/** `rules` are the values of `--tcp`. `isLoading` tells whether the code has yet to call `run`. */
export const handleFor = (rules, isLoading) =>
  class Handle {
    #target;
    #timer;
    #socket;
    #onBytes;
    #onError;

    constructor(host, port) {
      this.#target = { host, port };
    }

    whenEstablished(done) {
      this.#timer = setTimeout(() => isLoading() && this.#connect(this.#target, done));
    }

    #connect(target, done) {
      const name = nameOf(target);
      if (!rules.some((rule) => allows(rule, name))) {
        const payload = { kind: "denied", message: `the deployment does not allow it; deploy with --tcp ${name}` };
        return done(errorOf({ payload }, "connect", target));
      }

      this.#await(net.connect({ ...target, allowHalfOpen: true }), "connect", (error, peer) => {
        if (error) error.message += `; ${FROM_HERE}`;
        done(error, peer);
      });
    }

    startTls({ serverName, verifiesChain, verifiesName, trustsNodeRoots, roots, identity, alpn }, done) {
      const secured = tls.connect({
        socket: this.#socket.removeAllListeners("data").removeAllListeners("end"),
        servername: net.isIP(serverName) ? undefined : serverName,
        rejectUnauthorized: verifiesChain,
        checkServerIdentity: (host, certificate) => (verifiesName ? tls.checkServerIdentity(serverName, certificate) : undefined),
        ca: trustsNodeRoots ? undefined : roots,
        cert: identity,
        key: identity,
        ALPNProtocols: alpn,
      });
      this.#await(secured, "secureConnect", done);
    }

    #await(socket, event, done) {
      this.#socket = socket.pause();
      this.#onError = done;

      socket.once(event, () => done(null, peerOf(socket)));
      socket.on("data", (bytes) => this.#onBytes(bytes));
      socket.on("end", () => this.#onBytes?.(null));
      socket.on("error", (error) => this.#onError?.(error));
    }

    startReading(onBytes, onError) {
      this.#onBytes = onBytes;
      this.#onError = onError;
      this.#socket.resume();
    }

    stopReading() {
      this.#socket.pause();
    }

    write(bytes, done) {
      this.#socket.write(bytes, (error) => this.#onError && done(error));
    }

    shutdown() {
      this.#socket.end();
    }

    close() {
      clearTimeout(this.#timer);
      this.#onError = undefined;
      this.#socket?.destroy();
    }
  };
