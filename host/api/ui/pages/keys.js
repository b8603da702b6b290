// The key-value store, read only: the keys under a prefix, and one key's value.

import { get, segment } from "../api.js";
import { h } from "../dom.js";
import { count, payload } from "../format.js";
import {
  PAGE_SIZE,
  card,
  empty,
  facts,
  filters,
  heading,
  link,
  mono,
  pager,
  table,
} from "../widgets.js";

/** More characters than fit in a row. A value has up to 64 KiB. */
const PREVIEW_LENGTH = 200;

async function list(route) {
  const { namespace, params } = route;
  const { prefix, cursor } = params;
  const page = await get("/v1/kv", { namespace, prefix, cursor, limit: PAGE_SIZE });
  const scope = { namespace: params.namespace };
  return [
    heading("Keys", `The key-value store of namespace ${namespace}.`),
    card(
      null,
      null,
      filters(route, [["prefix", "Prefix"]]),
      table(
        page.keys,
        (record) => record.key,
        [
          ["Key", ({ key }) => link(["keys", key], scope, mono(key))],
          ["Value", ({ value }) => mono(payload(value).slice(0, PREVIEW_LENGTH)), "excerpt"],
          ["Version", (record) => count(record.version), "number"],
        ],
        prefix || cursor
          ? empty("No key matches.")
          : empty("This namespace has no keys. Write one:", "quorate kv put app/config hello"),
      ),
      pager(route, page.cursor),
    ),
  ];
}

/** Links to the list of all keys, and to that of each prefix of `key` that ends with a slash. */
function breadcrumbs(key, { namespace }) {
  const parts = key.split(/(?<=\/)/);
  const crumb = (part, index) =>
    part.endsWith("/")
      ? link(["keys"], { namespace, prefix: parts.slice(0, index + 1).join("") }, part)
      : part;
  return [link(["keys"], { namespace }, "Keys"), " / ", parts.map(crumb)];
}

async function one({ namespace, params, path }) {
  // An address that was typed by hand may have unescaped slashes.
  const key = path.slice(1).join("/");
  const record = await get(`/v1/kv/${segment(key)}`, { namespace });
  return [
    heading(mono(key), breadcrumbs(key, params)),
    h(
      "div.columns",
      null,
      card("Value", null, h("pre", { tabindex: 0 }, payload(record.value))),
      card(
        "Details",
        null,
        facts([
          ["Namespace", namespace],
          ["Version", count(record.version)],
          ["Create revision", mono(record.created)],
          ["Last revision", mono(record.modified)],
          ["Lease", record.lease && mono(record.lease)],
        ]),
      ),
    ),
  ];
}

export const keys = (route) => (route.path[1] ? one(route) : list(route));
