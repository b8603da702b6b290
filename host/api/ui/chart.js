// A line chart of recent samples.

import { h, svg } from "./dom.js";
import { NONE, duration } from "./format.js";
import { card } from "./widgets.js";

const [WIDTH, HEIGHT] = [600, 200];
/** The time axis starts at this span, and grows with the samples. */
const SPAN_MS_MIN = 30_000;

/** The least round number that is at least `value`, and whose half is whole. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [2, 4, 6, 8, 10].map((step) => step * power).find((top) => top >= value);
}

/** The runs of consecutive samples that have a value for `field`. */
function runs(samples, field) {
  const found = [[]];
  for (const sample of samples) {
    if (sample[field] == null) found.push([]);
    else found.at(-1).push(sample);
  }
  return found.filter((run) => run.length);
}

/**
 * Draws each of `series`, a list of `[field, label]`, from `samples`, whose `at` is in
 * milliseconds. The value axis reaches at least `topMin`.
 */
export function chart(title, unit, samples, series, format, topMin = 1) {
  const latest = samples.at(-1) ?? { at: 0 };
  const span = Math.max(SPAN_MS_MIN, latest.at - (samples[0]?.at ?? 0));
  const top = ceiling(
    Math.max(topMin, ...samples.flatMap((sample) => series.map(([field]) => sample[field] ?? 0))),
  );
  const x = (sample) => (WIDTH * (1 - (latest.at - sample.at) / span)).toFixed(1);
  const y = (value) => (HEIGHT * (1 - value / top)).toFixed(1);
  const summary = (sample) =>
    series.map(([field, label]) => `${label} ${format(sample[field])}`).join(", ");

  const grid = [0, top / 2, top].map((value) =>
    svg("path", { class: "grid", d: `M0 ${y(value)}H${WIDTH}` }),
  );
  const lines = series.map(([field], index) => {
    const paths = runs(samples, field).map((run) => {
      const line = `M${run.map((sample) => `${x(sample)} ${y(sample[field])}`).join("L")}h0`;
      return [
        svg("path", { class: "area", d: `${line}V${HEIGHT}H${x(run[0])}z` }),
        svg("path", { class: "line", d: line }),
      ];
    });
    return svg("g", { class: `series-${index}` }, paths);
  });
  const tooltips = samples.map((sample) =>
    svg(
      "path",
      { class: "cursor", d: `M${x(sample)} 0V${HEIGHT}` },
      svg("title", null, `${new Date(sample.at).toLocaleTimeString()}: ${summary(sample)}`),
    ),
  );
  const legend = series.map(([field, label], index) =>
    h(
      `li.series-${index}`,
      null,
      h("span.muted", null, label),
      h("strong", null, latest[field] == null ? NONE : format(latest[field])),
    ),
  );
  const attributes = {
    viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": `${title}: ${summary(latest)}`,
  };
  const axis = (name, texts) =>
    h(
      `div.${name}`,
      { "aria-hidden": "true" },
      texts.map((text) => h("span", null, text)),
    );
  return card(
    title,
    h("small.muted", null, unit),
    h("ul.legend", null, legend),
    h(
      "div.chart",
      null,
      axis("y-axis", [format(top), format(top / 2), "0"]),
      svg("svg", attributes, grid, lines.reverse(), tooltips),
      axis("x-axis", [`${duration(span * 1000)} ago`, "now"]),
    ),
  );
}
