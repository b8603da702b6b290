import posix from "path-browserify";

import { complete } from "../../guest/shapes.js";

export const { basename, delimiter, dirname, extname, format, isAbsolute, join, normalize, parse, relative, resolve, sep } = posix;
export const toNamespacedPath = (path) => path;
export const win32 = complete({ sep: "\\", delimiter: ";" }, { functions: Object.keys(posix) }, (name) => `path.win32.${name}`);
export { posix };

export default Object.assign(posix, { win32 });
