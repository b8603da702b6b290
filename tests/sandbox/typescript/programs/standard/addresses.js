import path from "node:path";
import querystring from "node:querystring";
import url from "node:url";

const PATH_PARTS = ["/", "/", ".", "..", "a", "b.txt", ".rc", "é"];

export function urls({ see, fails, sample }) {
  sample(
    (random) => [random.text([..."ab/.?#%é =&"])],
    (text) => {
      const { href, pathname, search, hash } = new URL(text, "https://user@example.org:443/a/b");
      return [href, pathname, search, hash];
    },
  );
  sample(
    (random) => [random.text(), random.text()],
    (name, value) => {
      const parameters = new URLSearchParams({ z: "1", [name]: value });
      parameters.sort();
      return [String(parameters), [...new URLSearchParams(value)], encodeURIComponent(value)];
    },
  );
  see(() => [new URL("https://Bücher.example/").host, URL.canParse("a"), URL.parse("a")]);
  see(() => [url.fileURLToPath("file:///a%20b"), url.pathToFileURL("/a b#c").href]);
  see(() => ({ ...url.parse("https://a:b@example.org:8/c?d=1&d=2#e", true) }));
  see(() => url.format({ protocol: "https", hostname: "example.org", query: { a: "é" } }));
  fails(() => new URL("not a url"));
}

export function queryStrings({ sample }) {
  sample(
    (random) => [random.text(), random.text([..."ab=&+%2"])],
    (text, query) => [querystring.stringify({ text, list: [1, text] }), querystring.parse(query)],
  );
}

export function paths({ see, fails, sample }) {
  sample(
    (random) => [random.text(PATH_PARTS), random.text(PATH_PARTS)],
    (first, second) => [
      path.join(first, second),
      path.normalize(first),
      path.resolve("/root", first, second),
      path.relative(`/${first}`, `/${second}`),
      path.parse(first),
    ],
  );
  see(() => [path.sep, path.posix.basename("/a/b.txt", ".txt"), path.join("a\\b", "c")]);
  fails(() => path.join(3));
}
