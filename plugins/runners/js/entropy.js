// Stands in for `wasi:random`, from which the shared `crypto` takes its bytes.

export default {
  getRandomBytes: (length) => Uint8Array.from({ length }, () => Math.random() * 256),
};
