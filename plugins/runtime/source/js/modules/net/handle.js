// One connection of the node, with callbacks. A `Socket` owns it, and may hand it over to a `TLSSocket`.
// This is a script of its own, so that a deploy can replace it with packaging/tcp.mjs.

import { tcp } from "engine";

import { errorOf } from "./errors.js";

// The node moves no more than this in one call.
const CHUNK_BYTES_MAX = 65_536;
// What the engine keeps of each answer, besides its bytes.
const ANSWER_BYTES = 32;

/** Connecting, shaking hands and writing must not overlap. No callback runs after `close`. */
export class Handle {
  #connection;
  #target;
  #watch = tcp.watcher();
  #stopReading;
  #stopWriting;

  constructor(host, port) {
    this.#connection = tcp.connect(host, port);
    this.#target = { host, port };
  }

  /** Calls `done` with an error, or with the connection's `peer`, but never at once. */
  whenEstablished(done) {
    this.#whenWritable(() => {
      let peer;
      try {
        peer = this.#connection.established();
      } catch (thrown) {
        return done(errorOf(thrown, "connect", this.#target));
      }

      if (peer) done(null, peer);
      else this.whenEstablished(done);
    });
  }

  /** Like `whenEstablished`, but throws if the options are malformed. */
  startTls(options, done) {
    try {
      this.#connection.startTls(options);
    } catch (thrown) {
      throw errorOf(thrown, "connect", this.#target);
    }
    this.whenEstablished(done);
  }

  /** Calls `onBytes` with each chunk, and with `null` at the end of the stream. */
  startReading(onBytes, onError) {
    this.#stopReading ??= this.#watch(this.#connection.subscribeRead(), () => {
      let bytes;
      try {
        bytes = this.#connection.read(CHUNK_BYTES_MAX);
      } catch (thrown) {
        this.stopReading();
        return onError(errorOf(thrown, "read"));
      }
      if (bytes === undefined) return;

      tcp.countReceived(bytes.length + ANSWER_BYTES);
      if (bytes.length > 0) return onBytes(Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length));

      this.stopReading();
      onBytes(null);
    });
  }

  stopReading() {
    this.#stopReading?.();
    this.#stopReading = undefined;
  }

  /** Calls `done` once the node has taken all bytes, which may be at once. */
  write(bytes, done) {
    let rest = bytes;
    while (rest.length > 0) {
      let taken;
      try {
        taken = this.#connection.write(rest.length > CHUNK_BYTES_MAX ? rest.subarray(0, CHUNK_BYTES_MAX) : rest);
      } catch (thrown) {
        return done(errorOf(thrown, "write"));
      }

      if (taken === rest.length) break;
      if (taken === 0) return this.#whenWritable(() => this.write(rest, done));
      rest = rest.subarray(taken);
    }
    done();
  }

  shutdown() {
    this.#connection.shutdown();
  }

  close() {
    this.stopReading();
    this.#stopWriting?.();
    tcp.drop(this.#connection);
  }

  #whenWritable(run) {
    this.#stopWriting = this.#watch(this.#connection.subscribeWrite(), () => {
      this.#stopWriting();
      this.#stopWriting = undefined;
      run();
    });
  }
}
