// The syntax that esbuild compiles away, in the interpreter and in the user's bundle.

/** guest/promises.js and guest/unicode.js say why. */
export const LOWERED = {
  "async-await": false,
  "async-generator": false,
  "for-await": false,
  // By their flags, because esbuild overlooks a `\p{…}` within brackets.
  "regexp-sticky-and-unicode-flags": false,
  "regexp-set-notation": false,
};

/** A bundle's last statement. Outside the sandbox, esbuild's helpers stay. */
export const USE_OWN_HELPERS = ["__async", "__asyncGenerator", "__await", "__yieldStar"]
  .map((name) => `var ${name} = globalThis[Symbol.for("quorate.lowering")]?.${name} ?? ${name};`)
  .join("");
