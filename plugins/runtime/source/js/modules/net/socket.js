import { addAbortSignal, Duplex } from "node:stream";

import { Handle } from "net/handle";

import { invalidType, refusal, refuseOptions, withCode } from "../../guest/errors.js";
import { isIP } from "./addresses.js";
import { readArguments, targetOf } from "./arguments.js";

const closedError = () => withCode("ERR_SOCKET_CLOSED", new Error("Socket is closed"));
const familyOf = (address) => address && `IPv${isIP(address)}`;
const bytesOf = (chunk, encoding) => (typeof chunk === "string" ? Buffer.from(chunk, encoding) : chunk);

/** The methods whose names begin with `_` are for `Duplex` and `TLSSocket`. */
export class Socket extends Duplex {
  connecting = false;
  bytesRead = 0;
  #bytesSent = 0;
  #handle;
  #peer;
  // Whether bytes can flow. With TLS, that is only once the certificate has been checked.
  #isOpen = false;
  // The write or the shutdown that waits for that, and the callback of the one in progress.
  #deferred;
  #writeDone;
  #hasWriteCallbacks = false;
  #timer;

  constructor(options = {}) {
    refuseOptions("net.Socket", options, ["fd", "handle", "onread"]);

    const { allowHalfOpen = false, highWaterMark, readableHighWaterMark, writableHighWaterMark, signal } = options;
    const marks = { highWaterMark, readableHighWaterMark, writableHighWaterMark };
    // The event `close` has an argument here, so `_destroy` emits it.
    super({ ...marks, allowHalfOpen, decodeStrings: false, emitClose: false });

    // A socket cannot be destroyed before its subclass has been constructed.
    if (signal?.aborted) process.nextTick(addAbortSignal, signal, this);
    else if (signal) addAbortSignal(signal, this);
  }

  connect(...args) {
    const { options, listener } = readArguments(args);
    const { host, port } = targetOf(options);

    if (this.#handle) {
      const code = this.connecting ? "EALREADY" : "EISCONN";
      return this.destroy(Object.assign(new Error(`connect ${code} ${host}:${port}`), { code, syscall: "connect" }));
    }
    if (this.destroyed) this.#reset();
    if (listener) this.once("connect", listener);

    this._host = host;
    this.connecting = true;
    this.#handle = new Handle(host, port);
    this.#handle.whenEstablished((error, peer) => (error ? this.destroy(error) : this._onConnected(this.#handle, peer)));
    this._onActivity();
    return this;
  }

  #reset() {
    this._undestroy();
    this.#peer = undefined;
    this.bytesRead = 0;
    this.#bytesSent = 0;
  }

  _onConnected(handle, peer) {
    this._adopt(handle, peer);
    this._open();
    this.emit("connect");
    this.emit("ready");
  }

  /** Takes a connection that is established. */
  _adopt(handle, peer) {
    this.#handle = handle;
    this.#peer = peer;
    this.connecting = false;
    this._onActivity();
  }

  /** Lets bytes flow. */
  _open() {
    this.#isOpen = true;
    this._onActivity();
    // Even without a reader, a socket notices that its peer has closed the connection.
    this._read();

    const deferred = this.#deferred;
    this.#deferred = undefined;
    deferred?.();
  }

  /** Gives the connection away, once it is established and all that was written has been taken. */
  _release(take) {
    const release = () => {
      const handle = this.#handle;
      if (!handle) return;

      handle.stopReading();
      this.#handle = undefined;
      this.#isOpen = false;
      take(handle, this.#peer);
    };

    if (this.#isOpen && this.writableLength === 0) release();
    else this.write("", (error) => error || release());
  }

  get pending() {
    return !this.#handle || this.connecting;
  }

  get readyState() {
    if (this.connecting) return "opening";
    if (this.readable) return this.writable ? "open" : "readOnly";
    return this.writable ? "writeOnly" : "closed";
  }

  get bufferSize() {
    return this.#handle && this.writableLength;
  }

  get bytesWritten() {
    const queued = this.writableBuffer.map(({ chunk, encoding }) => Buffer.byteLength(chunk, encoding));
    return queued.reduce((sum, length) => sum + length, this.#bytesSent);
  }

  get remoteAddress() { return this.#peer?.address; }
  get remoteFamily() { return familyOf(this.remoteAddress); }
  get remotePort() { return this.#peer?.port; }
  get localAddress() { return this.#peer?.localAddress; }
  get localFamily() { return familyOf(this.localAddress); }
  get localPort() { return this.#peer?.localPort; }

  address() {
    return this.#peer ? { address: this.localAddress, family: this.localFamily, port: this.localPort } : {};
  }

  setTimeout(ms, callback) {
    if (typeof ms !== "number") throw invalidType("msecs", "of type number");
    if (!(ms >= 0 && ms < Infinity)) throw withCode("ERR_OUT_OF_RANGE", new RangeError('The value of "msecs" is out of range'));
    if (this.destroyed) return this;

    this.timeout = ms;
    clearTimeout(this.#timer);
    this.#timer = ms > 0 ? setTimeout(() => this.emit("timeout"), Math.min(ms, 2 ** 31 - 1)).unref() : undefined;

    if (callback && ms > 0) this.once("timeout", callback);
    else if (callback) this.off("timeout", callback);
    return this;
  }

  _onActivity() {
    this.#timer?.refresh();
  }

  // The node tunes its connections itself, and no connection keeps an instance busy.
  setKeepAlive() { return this; }
  setNoDelay() { return this; }
  ref() { return this; }
  unref() { return this; }

  destroySoon() {
    if (this.writable) this.end();
    if (this.writableFinished) this.destroy();
    else this.once("finish", () => this.destroy());
  }

  resetAndDestroy() {
    throw refusal("resetAndDestroy of net.Socket", "use destroy");
  }

  _read() {
    if (this.#isOpen) this.#handle.startReading(this.#onBytes, this.#onError);
  }

  #onError = (error) => this.destroy(error);

  #onBytes = (bytes) => {
    if (bytes === null) return this.#onEnd();

    this.bytesRead += bytes.length;
    this._onActivity();

    // `push` would do the same at several times the cost, but the first chunk must mark the stream as read.
    const { dataEmitted, decoder, flowing, length } = this._readableState;
    if (dataEmitted && flowing && length === 0 && !decoder && this.emit("data", bytes)) return;

    // A listener may destroy the socket, or give its connection away.
    if (!this.push(bytes)) this.#handle?.stopReading();
  };

  #onEnd() {
    this.push(null);
    this.read(0);
  }

  write(chunk, encoding, callback) {
    const done = typeof encoding === "function" ? encoding : callback;
    if (done) this.#hasWriteCallbacks = true;

    const isEndedByPeer = this._writableState.ending && this._readableState.endEmitted && !this.allowHalfOpen;
    if (!isEndedByPeer) return super.write(chunk, encoding, callback);

    const error = withCode("EPIPE", new Error("This socket has been ended by the other party"));
    if (done) process.nextTick(done, error);
    this.destroy(error);
    return false;
  }

  _write(chunk, encoding, done) {
    this.#send(bytesOf(chunk, encoding), done);
  }

  _writev(chunks, done) {
    this.#send(Buffer.concat(chunks.map(({ chunk, encoding }) => bytesOf(chunk, encoding))), done);
  }

  #send(bytes, done) {
    this.#bytesSent += bytes.length;
    this.#writeDone = done;

    if (this.#isOpen) this.#handle.write(bytes, this.#onWritten);
    else if (this.#willOpen) this.#deferred = () => this.#handle.write(bytes, this.#onWritten);
    else this.#onWritten(closedError());
  }

  get #willOpen() {
    return this.connecting || this.#handle !== undefined;
  }

  #onWritten = (error) => {
    const done = this.#writeDone;
    this.#writeDone = undefined;
    this._onActivity();

    // `Writable` reports the end of an immediate write in a tick, which is costly, even if nothing waits for it.
    const state = this._writableState;
    if (!error && !this.#hasWriteCallbacks && !state.needDrain && !state.ending) state.sync = false;
    done(error);
  };

  _final(done) {
    if (!this.#isOpen && this.#willOpen) {
      this.#deferred = () => this._final(done);
      return;
    }

    this.#handle?.shutdown();
    done();
  }

  _destroy(error, done) {
    const unsent = this.connecting
      ? ["ERR_SOCKET_CLOSED_BEFORE_CONNECTION", "Socket closed before the connection was established"]
      : ["ECANCELED", "write ECANCELED"];

    clearTimeout(this.#timer);
    this.#handle?.close();
    this.#timer = this.#handle = this.#deferred = undefined;
    this.#isOpen = this.connecting = false;

    done(error);
    if (this.#writeDone) this.#onWritten(withCode(unsent[0], new Error(unsent[1])));
    setImmediate(() => this.emit("close", Boolean(error)));
  }
}
