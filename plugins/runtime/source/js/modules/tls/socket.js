import { Socket } from "node:net";

import { refusal, refuseOptions, withCode } from "../../guest/errors.js";
import { complete, refusing } from "../../guest/shapes.js";
import { describeCertificate, describeChain } from "./certificates.js";
import { SecureContext } from "./context.js";
import { checkServerIdentity } from "./identity.js";

const REFUSED_METHODS = [
  ...["enableTrace", "exportKeyingMaterial", "getCertificate", "getEphemeralKeyInfo", "getFinished", "getPeerFinished"],
  ...["getPeerX509Certificate", "getSharedSigalgs", "getX509Certificate", "renegotiate", "setMaxSendFragment"],
];
const UNVERIFIED = "the sandbox does not verify a certificate if rejectUnauthorized is false";

function protocolsOf(given = []) {
  if (!Array.isArray(given)) throw refusal("ALPNProtocols as bytes", "pass an array of strings");
  return given.map(String);
}

// OpenSSL has names of its own for the suites of TLS 1.2.
function openSslName(standardName) {
  const [, exchange, cipher] = /^TLS_(\w+)_WITH_(\w+)$/.exec(standardName) ?? [];
  if (!exchange) return standardName;
  return `${exchange}_${cipher.replace("AES_", "AES").replace("POLY1305_SHA256", "POLY1305")}`.replaceAll("_", "-");
}

export class TLSSocket extends Socket {
  encrypted = true;
  authorized = false;
  authorizationError = null;
  alpnProtocol = null;
  servername = null;
  // Packages such as `got` make a socket as they load, to look at these insides.
  _handle = { _parentWrap: { constructor: refusing("the insides of a TLSSocket") } };
  #plain;
  #settings;
  #session;

  constructor(plain, options = {}) {
    super({ ...options, allowHalfOpen: plain ? plain.allowHalfOpen : options.allowHalfOpen });
    this.#plain = plain;
  }

  /** Connects, or takes over the socket that the constructor has got. Only `tls.connect` calls this. */
  _begin(options) {
    refuseOptions("tls.connect", options, ["pskCallback"]);

    const { rejectUnauthorized } = { rejectUnauthorized: process.env.NODE_TLS_REJECT_UNAUTHORIZED !== "0", ...options };
    this.#settings = {
      context: options.secureContext ?? new SecureContext(options),
      servername: options.servername,
      name: options.servername || options.host || this.#plain?._host || "localhost",
      alpn: protocolsOf(options.ALPNProtocols),
      verifies: rejectUnauthorized !== false,
      // The node's own check of the name also knows the name constraints of the chain.
      ownCheck: options.checkServerIdentity === checkServerIdentity ? undefined : options.checkServerIdentity,
    };

    if (this.#plain) return this.#takeOver(this.#plain);
    if (options.timeout) this.setTimeout(options.timeout);
    return this.connect(options);
  }

  #takeOver(plain) {
    if (!(plain instanceof Socket) || plain.encrypted) throw refusal("TLS over a stream that is not a plain net.Socket");

    plain.on("error", (error) => this.destroy(error));
    plain.on("close", () => this.destroy());
    if (plain.destroyed) return this.destroy(withCode("ERR_SOCKET_CLOSED", new Error("Socket is closed")));

    const wasConnected = !plain.pending;
    const take = () => plain._release((handle, peer) => (wasConnected ? this.#shakeHands(handle, peer) : this._onConnected(handle, peer)));
    this.connecting = true;
    if (wasConnected) take();
    else plain.once("connect", take);
    return this;
  }

  connect(...args) {
    this.#checkBegun();
    return super.connect(...args);
  }

  _write(...args) {
    this.#checkBegun();
    super._write(...args);
  }

  #checkBegun() {
    if (!this.#settings) throw refusal("the constructor of TLSSocket", "use tls.connect");
  }

  _onConnected(handle, peer) {
    this.#shakeHands(handle, peer);
    this.emit("connect");
    this.emit("ready");
  }

  #shakeHands(handle, peer) {
    const { context, name, alpn, verifies, ownCheck } = this.#settings;
    const options = { ...context._trust, serverName: name, verifiesChain: verifies, verifiesName: verifies && !ownCheck, alpn };

    this._adopt(handle, peer);
    try {
      handle.startTls(options, (error, secured) => (error ? this.destroy(error) : this.#onHandshake(secured.tls)));
    } catch (error) {
      // The caller of `tls.connect` has yet to add its listener, and gets the error in a tick.
      this.destroy(error);
    }
  }

  #onHandshake(session) {
    this.#session = { ...session, certificates: session.certificates.map((der) => Buffer.from(der)) };
    this.alpnProtocol = session.alpn ?? false;
    this.servername = this.#settings.servername || false;

    let error;
    try {
      error = this.#checkVersion() ?? this.#runOwnCheck();
    } catch (thrown) {
      error = thrown;
    }
    if (error) return this.destroy(error);

    this.authorized = this.#settings.verifies;
    if (!this.authorized) this.authorizationError = UNVERIFIED;

    this._open();
    this.emit("secure");
    this.emit("secureConnect");
  }

  #checkVersion() {
    const wanted = this.#settings.context._minVersion;
    const { version } = this.#session;
    return version < wanted ? withCode("EPROTO", new Error(`the server offers ${version}, but minVersion is ${wanted}`)) : undefined;
  }

  #runOwnCheck() {
    const { name, verifies, ownCheck } = this.#settings;
    return verifies ? ownCheck?.(name, this.getPeerCertificate(true)) : undefined;
  }

  getPeerCertificate(isDetailed = false) {
    if (this.destroyed) return null;
    if (!this.#session) return {};

    const { certificates } = this.#session;
    return isDetailed ? describeChain(certificates) : describeCertificate(certificates[0]);
  }

  getProtocol() {
    return this.#session?.version ?? null;
  }

  getCipher() {
    if (!this.#session) return undefined;

    const { cipher, version } = this.#session;
    return { name: openSslName(cipher), standardName: cipher, version };
  }

  // No session is resumed, and the node never renegotiates.
  getSession() {}
  getTLSTicket() {}
  isSessionReused() { return false; }
  disableRenegotiation() {}

  _onActivity() {
    super._onActivity();
    this.#plain?._onActivity();
  }

  _destroy(error, done) {
    super._destroy(error, done);
    this.#plain?.destroy();
  }
}

complete(TLSSocket.prototype, { functions: REFUSED_METHODS }, (name) => `${name} of TLSSocket`);
