// Assembles the packages' layer, which an instance sees as /quorate:
//
// | Path | Content |
// |---|---|
// | `index.json` | The names of the `modules` that have a script, and the size of each of the data `files` |
// | `packages.js`, `packages.lines` | The script of packaging/packages.mjs, and the table of its lines |
// | `node_modules/` | The data files of the packages that may look for them |
// | `modules/` | The scripts of packaging/modules.mjs |
// | `intl/` | The data of packaging/intl/data.mjs |

import fs from "node:fs";
import path from "node:path";

import { cached, digestOf, write } from "./cache.mjs";
import { INTL_MODULES, intlData, localesIn } from "./intl/data.mjs";
import { LAYER_MODULES, modulesDigest, scriptsFor, SNAPSHOT_MODULES } from "./modules.mjs";

// A global needs no import, so the words in the code decide. If they mislead, the layer has too much, or
// guest/loader.js refuses the use by name.
const TRIGGERS = [
  [/\b(Intl|TZ|localeCompare|toLocale\w*(String|Case))\b/, INTL_MODULES],
  [/\b(subtle|CryptoKey)\b/, ["crypto/subtle"]],
  [/\b(createRequire|getBuiltinModule)\b/, LAYER_MODULES],
];

/** Returns the layer's folder, or null if the worker needs none. `packages` is their bundle, if any. */
export async function buildLayer({ source, files, imported, packages, variables }) {
  const texts = [source, packages?.text ?? "", Object.keys(variables).join(" ")];
  const triggered = TRIGGERS.flatMap(([words, names]) => (texts.some((text) => words.test(text)) ? names : []));
  const wanted = [...new Set([...imported, ...(packages?.modules ?? []), ...triggered])];
  const names = wanted.filter((name) => name !== "quorate" && !SNAPSHOT_MODULES.includes(name)).sort();
  if (names.length === 0 && !packages) return null;

  // The bundle lacks unused code, such as a list that only declares the locales.
  const written = () => [...files].filter((file) => /\.[cm]?[jt]sx?$/.test(file)).map((file) => fs.readFileSync(file, "utf8"));
  const locales = names.includes(INTL_MODULES[0]) ? localesIn([source, ...written()].join("\n"), variables) : undefined;
  const data = Object.entries(packages?.data ?? {});
  const key = digestOf(modulesDigest(), names, locales, packages?.text, packages?.lines, data.length > 0 && packages.stamp);

  return cached("layers", key, async (staging) => {
    const [scripts, intl] = await Promise.all([scriptsFor(names), locales ? intlData(locales) : {}]);
    for (const [name, text] of Object.entries(scripts)) write(staging, `modules/${name.replace(":", "/")}.js`, text);
    for (const [name, content] of Object.entries(intl)) write(path.join(staging, "intl"), name, content);
    for (const [name, file] of data) write(staging, name, fs.readFileSync(file));

    if (packages) {
      write(staging, "packages.js", packages.text);
      write(staging, "packages.lines", JSON.stringify(packages.lines));
    }

    const files = Object.fromEntries(data.map(([name, file]) => [`/quorate/${name}`, fs.statSync(file).size]));
    write(staging, "index.json", JSON.stringify({ modules: Object.keys(scripts).sort(), files }));
  });
}
