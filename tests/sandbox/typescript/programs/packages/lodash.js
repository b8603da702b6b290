import _ from "lodash";

export function job({ see, sample }) {
  see(() => _.groupBy([1.2, 1.7, 2.1], Math.floor));
  see(() => _.merge({ a: [{ b: 1 }] }, { a: [{ c: 2 }] }));
  see(() => _.cloneDeep([new Map([[1, new Date(5)]]), Buffer.from("a")]));
  see(() => _.template("Hello <%- name %>")({ name: "<Ann>" }));
  see(() => new Promise((resolve) => ["first", "last"].forEach(_.debounce(resolve, 10))));
  sample(
    (random) => [random.text()],
    (text) => [_.camelCase(text), _.deburr(text), _.truncate(text, { length: 8 })],
  );
}
