// Collects the data behind modules/intl/, as the files of the layer's folder `intl`.
//
// Numbers, plurals and relative times are formatted by FormatJS, from its own data. Its dates and lists differ
// from those of Node.js, and it has no collator, so the data for those, and for time zones, is read out of the
// ICU in the Node.js that deploys.

import fs from "node:fs";
import os from "node:os";
import path from "node:path";

import { cached, digestOf, digestOfOwn } from "../cache.mjs";
import { esbuild, filesIn, INTERPRETER } from "../places.mjs";
import { runScript } from "../programs.mjs";

export const INTL_MODULES = ["collator", "dates", "formats", "segmenter", "tags", "zones"].map((name) => `intl/${name}`);

// Each costs a moment at the first deploy. A worker also gets every locale that its source names.
const USUAL_LOCALES = "ar de en en-AU en-CA en-GB en-IN es fr hi it ja ko nl pl pt ru sv tr zh".split(" ");
const WITH_REGION = /["'`]([a-z]{2,3}(?:-[A-Z][a-z]{3})?-(?:[A-Z]{2}|\d{3}))(?:-u-[\w-]+)?["'`]/g;
const AS_ARGUMENT = /(?:\btoLocale\w+|\bIntl\.\w+|\bsetLocale|\blocaleCompare\([^()]*),?\(?\s*["'`]([a-z]{2,3})["'`]/g;
const FORMATJS_CLASSES = ["DisplayNames", "ListFormat", "NumberFormat", "PluralRules", "RelativeTimeFormat"];
const EXTRACTORS = [
  ...["collation", "dates", "extract", "zones"].map((name) => `packaging/intl/${name}.mjs`),
  ...["date-options", "weights"].map((name) => `modules/intl/${name}.js`),
];

const digitsOf = (tag) => new Intl.NumberFormat(tag).resolvedOptions().numberingSystem;

// Locales with the same key have the same data, such as de and de-DE. But ar-EG has other digits than ar.
function keyOf(tag) {
  const shortest = new Intl.Locale(tag).minimize().baseName;
  return digitsOf(shortest) === digitsOf(tag) ? shortest : tag;
}

const isKnown = (tag) => Intl.DateTimeFormat.supportedLocalesOf(tag, { localeMatcher: "lookup" }).length > 0;

/** The keys of the locales that a worker gets. */
export function localesIn(source, variables) {
  const fromVariables = Object.values(variables).map((value) => `"${value.split(".")[0].replace("_", "-")}"`);
  const text = [source, ...fromVariables].join("\n");
  const named = [...text.matchAll(WITH_REGION), ...text.matchAll(AS_ARGUMENT)].map(([, tag]) => tag);
  return [...new Set([...USUAL_LOCALES, ...named.filter(isKnown)].map(keyOf))].sort();
}

// The tags by which code may ask for a locale, such as zh, zh-CN, zh-Hans and zh-Hans-CN.
function tagsOf(key) {
  const { language, script, region } = new Intl.Locale(key).maximize();
  const tags = [[language], [language, region], [language, script], [language, script, region]].map((parts) => parts.join("-"));
  return [key, ...tags.filter((tag) => keyOf(tag) === key)];
}

// The patterns of a locale's lists, in the form of FormatJS.
function listData(locale) {
  function patternsOf(type, style) {
    // Hebrew puts a hyphen before any other script, and FormatJS adds that itself.
    const parts = (count) => new Intl.ListFormat(locale, { type, style }).formatToParts(Array(count).fill("\u05e9"));
    const gapsOf = (count) => parts(count).map((part) => (part.type === "element" ? "\0" : part.value)).join("").split("\0");

    const [before, start, middle, end, after] = gapsOf(4);
    const pair = gapsOf(2);
    return { start: `${before}{0}${start}{1}`, middle: `{0}${middle}{1}`, end: `{0}${end}{1}${after}`, pair: `${pair[0]}{0}${pair[1]}{1}${pair[2]}` };
  }

  const stylesOf = (type) => Object.fromEntries(["long", "short", "narrow"].map((style) => [style, patternsOf(type, style)]));
  return { locale, data: Object.fromEntries(["conjunction", "disjunction", "unit"].map((type) => [type, stylesOf(type)])) };
}

// Returns a script like those of packaging/script.mjs, which hands FormatJS's data to the classes that it gets.
async function formatJsData(key, name) {
  const folder = path.join(INTERPRETER, "node_modules/@formatjs", `intl-${name.toLowerCase()}`, "locale-data");
  const { language, script, region } = new Intl.Locale(key).maximize();
  const candidates = [key, `${language}-${script}-${region}`, `${language}-${script}`, language];
  const file = candidates.map((tag) => path.join(folder, `${tag}.js`)).find(fs.existsSync);
  if (!file) return undefined;
  if (name === "ListFormat") {
    return `(function ($sandbox, Intl) { Intl.ListFormat.__addLocaleData(${JSON.stringify(listData(path.basename(file, ".js")))}); })`;
  }

  const { code } = await esbuild.transform(fs.readFileSync(file), { minify: true, charset: "utf8" });
  return `(function ($sandbox, Intl) {${code}})`;
}

// Runs extract.mjs in processes of their own, one for each core. Returns the folder of each task.
async function extract(tasks, digest, ...args) {
  const folders = [];
  const queue = [...tasks.entries()];
  async function work() {
    for (const [at, task] of takeEach(queue)) {
      folders[at] = await cached("intl", digestOf(digest, task), (staging) => {
        if (task === "zones") console.error("collecting the data of time zones and locales (first use only)");

        // A date's `toString` names its zone in the process's locale.
        const env = { ...process.env, LC_ALL: task === "zones" ? "en" : task };
        return runScript([path.join(INTERPRETER, "packaging/intl/extract.mjs"), staging, task, ...args], { env });
      });
    }
  }

  await Promise.all(Array.from({ length: os.availableParallelism() }, work));
  return folders;
}

function* takeEach(queue) {
  while (queue.length > 0) yield queue.shift();
}

/** Returns each file's content by its name. */
export async function intlData(keys) {
  const digest = digestOfOwn(...EXTRACTORS);
  const [zones] = await extract(["zones"], digest);
  const locales = await extract(keys, digest, zones);

  const files = {};
  for (const folder of [zones, ...locales]) {
    for (const file of filesIn(folder)) files[path.relative(folder, file)] = fs.readFileSync(file);
  }

  const index = {};
  for (const key of keys) {
    for (const name of FORMATJS_CLASSES) {
      const script = await formatJsData(key, name);
      if (script) files[`${key}/${name}.js`] = script;
    }

    for (const tag of tagsOf(key)) {
      const resolvedBy = (name) => [name, new Intl[name](tag, name === "DisplayNames" ? { type: "region" } : {}).resolvedOptions().locale];
      const classes = ["Collator", "DateTimeFormat", "Segmenter", ...FORMATJS_CLASSES];
      index[tag] = { key, resolved: Object.fromEntries(classes.map(resolvedBy)) };
    }
  }
  return { ...files, "locales.json": JSON.stringify(index) };
}
