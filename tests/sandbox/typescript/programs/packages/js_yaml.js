import { dump, load } from "js-yaml";

export function job({ see, fails, sample }) {
  see(() => load("base: &base {day: 2027-01-04, n: 0x10}\nmore: *base\ntext: |\n  two\n  lines"));
  sample(
    (random) => [{ text: random.text() }],
    (value) => [dump(value), load(dump(value))],
  );
  fails(() => load("a: ["));
}
