import Handlebars from "handlebars";

export function job({ fails, see, sample }) {
  Handlebars.registerPartial("item", "<li>{{upper this}}</li>");
  Handlebars.registerHelper("upper", (text) => text.toUpperCase());
  const list = Handlebars.compile("{{#each texts}}{{> item}}{{else}}none{{/each}}");

  see(() => list({ texts: [] }));
  sample(
    (random) => [random.text(), random.text()],
    (...texts) => list({ texts }),
  );
  fails(() => Handlebars.compile("{{#if}}")({}));
}
