// Tells each file where it is: `import.meta`, `__dirname`, `__filename`, `require.main`, and the base of
// `createRequire`.
//
// The bundler compiles those expressions to variables. A file that may use one gets declarations of its
// own in front of its first line, so its lines keep their numbers and its text stays as it is.

import fs from "node:fs";
import path from "node:path";

const MAY_ASK = /\bimport\s*\.\s*meta\b|__dirname|__filename|\brequire\s*\.\s*main\b/;
const REQUIRED = /\b\w*[rR]equire[\w$]*(?:\([^()]*\))?\(\s*["']([^"'\n]+)["']\s*\)/g;

export const LOCATION_DEFINES = {
  "import.meta": "$place",
  __dirname: "$place.dirname",
  __filename: "$place.filename",
  "require.main": "$main",
};

/** What a bundle declares for all of its files. */
export const locationPrologue = (file) => `var $main = {}; var require = $sandbox.requireFrom(${JSON.stringify(file)});`;

const metaOf = (filename, main) => ({ url: `file://${encodeURI(filename)}`, filename, dirname: path.posix.dirname(filename), main });

// The bundler does not follow the `require` of `createRequire`. This module names whatever such a file
// seems to ask for, and a wrong guess costs only space.
function linksOf(filename, text) {
  const names = new Set(Array.from(text.matchAll(REQUIRED), ([, name]) => JSON.stringify(name)));
  const loaders = Array.from(names, (name) => `${name}: () => { try { return require(${name}); } catch (error) { throw error; } }`);
  return `$sandbox.link(${JSON.stringify(filename)}, { ${loaders.join(", ")} });`;
}

/**
 * An esbuild plugin. `placeOf` returns a file's path in the sandbox, `entry` is the main module, and
 * `onLocated` gets each file that may ask for its place.
 */
export const locations = ({ placeOf, entry, onLocated }) => ({
  name: "locations",
  setup(build) {
    const links = new Map();

    build.onLoad({ filter: /\.[cm]?[jt]sx?$/, namespace: "file" }, async ({ path: file }) => {
      const text = await fs.promises.readFile(file, "utf8");
      if (!MAY_ASK.test(text)) return undefined;

      onLocated?.(file, text);
      const filename = placeOf(file);
      let declarations = `var $place = ${JSON.stringify(metaOf(filename, file === entry))};`;
      if (file === entry && /\brequire\s*\.\s*main\b/.test(text)) declarations += "var $main = typeof module === 'object' && module;";
      if (text.includes("createRequire") && text.includes("import.meta")) {
        links.set(file, linksOf(filename, text));
        declarations += 'import "quorate:links";';
      }

      // A `#!` is only allowed at the very start.
      return { contents: declarations + (text.startsWith("#!") ? "//" : "") + text, loader: "default" };
    });

    build.onResolve({ filter: /^quorate:links$/ }, ({ importer }) => ({ path: placeOf(importer), namespace: "links", pluginData: importer }));
    build.onLoad({ filter: /./, namespace: "links" }, ({ pluginData: file }) => ({ contents: links.get(file), resolveDir: path.dirname(file) }));
  },
});
