import { Tiktoken } from "js-tiktoken/lite";
import ranks from "js-tiktoken/ranks/cl100k_base";

export function job({ see, sample }) {
  const encoding = new Tiktoken(ranks);

  see(() => encoding.decode(encoding.encode("Grüß dich, 世界!")));
  sample(
    (random) => [random.text()],
    (text) => encoding.encode(text),
  );
}
