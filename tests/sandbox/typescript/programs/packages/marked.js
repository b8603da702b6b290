import { marked } from "marked";

export function job({ see }) {
  see(() => marked.parse("# Café\n\n| a | b |\n|---|---|\n| *1* | ~~2~~ |\n\n```js\nx < 1\n```"));
  see(() => marked.parseInline("**«bold»** and https://example.org/é"));
}
