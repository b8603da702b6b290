// Reads data out of the ICU of the running Node.js. It changes the process's time zone, so it is a program.
//
// usage: node extract.mjs OUT zones
//        node extract.mjs OUT LOCALE FOLDER_OF_ZONES

import fs from "node:fs";
import path from "node:path";

import { collationOf } from "./collation.mjs";
import { datePatternsOf } from "./dates.mjs";
import { zoneAliases, zoneNamesOf, zoneOf } from "./zones.mjs";

const [out, task, zonesFolder] = process.argv.slice(2);

function write(name, value) {
  fs.mkdirSync(path.dirname(path.join(out, name)), { recursive: true });
  fs.writeFileSync(path.join(out, name), JSON.stringify(value));
}

const read = (name) => JSON.parse(fs.readFileSync(path.join(zonesFolder, name), "utf8"));
const distinct = (aliases) => [...new Set(Object.values(aliases))];

if (task === "zones") {
  const aliases = zoneAliases();
  write("zones.json", aliases);
  for (const name of distinct(aliases)) write(`zones/${name}.json`, zoneOf(name));

  const keys = ["calendar", "collation", "currency", "numberingSystem", "timeZone", "unit"];
  write("values.json", Object.fromEntries(keys.map((key) => [key, Intl.supportedValuesOf(key)])));
} else {
  const zones = distinct(read("zones.json")).map((name) => [name, read(`zones/${name}.json`)]);
  write(`${task}/dates.json`, datePatternsOf(task));
  write(`${task}/zones.json`, zoneNamesOf(task, zones));
  write(`${task}/collation.json`, collationOf(task));
}
