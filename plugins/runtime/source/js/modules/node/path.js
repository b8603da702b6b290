import portable from "path-browserify";

import { withCode } from "../../guest/errors.js";
import { complete } from "../../guest/shapes.js";

const posix = { sep: "/", delimiter: ":", toNamespacedPath: (path) => path };

for (const name of ["basename", "dirname", "extname", "isAbsolute", "join", "normalize", "parse", "relative", "resolve"]) {
  posix[name] = (...args) => {
    try {
      return portable[name](...args);
    } catch (error) {
      throw withCode("ERR_INVALID_ARG_TYPE", error);
    }
  };
}

// Unlike the package, Node.js adds a missing dot.
posix.format = (parts) => portable.format(parts.ext && !parts.ext.startsWith(".") ? { ...parts, ext: `.${parts.ext}` } : parts);

export const win32 = complete({ sep: "\\", delimiter: ";" }, { functions: Object.keys(posix) }, (name) => `path.win32.${name}`);
export const { basename, delimiter, dirname, extname, format, isAbsolute, join, normalize, parse, relative, resolve, sep, toNamespacedPath } = posix;
export { posix };
export default posix;
