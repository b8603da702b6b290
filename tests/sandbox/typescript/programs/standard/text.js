export function normalization({ sample }) {
  sample(
    (random) => [random.text()],
    (text) => [
      ...["NFC", "NFD", "NFKC", "NFKD"].map((it) => text.normalize(it)),
      text.toUpperCase(),
      text.toLowerCase(),
    ],
  );
}

export function regularExpressions({ see, fails, sample }) {
  sample(
    (random) => [random.text()],
    (text) => [/\w+/g, /(?<=\d)\D/g, /[à-ÿ]/giu, /^.|.$/gmsu].map((it) => text.match(it)),
  );
  see(() => "on 2027-01".replace(/(?<year>\d+)-(?<month>\d+)/, "$<month>/$<year>"));
  see(() => /b(c)/d.exec("abc").indices);
  fails(() => "a".replaceAll(/a/, "b"));
}

export function unicodeProperties({ see, sample }) {
  sample(
    (random) => [random.text()],
    (text) =>
      [/\p{L}+/gu, /\p{Lu}/gu, /\p{M}/gu, /\p{Script=Han}/gu, /\p{Emoji_Presentation}/gu].map(
        (it) => text.match(it),
      ),
  );
  // A bundler cannot translate a pattern that is built at run time.
  see(() => "é1ж".match(new RegExp(["\\p", "{L}"].join(""), "gu")));
  see(() => "aÉb".match(/[\p{L}--[a-z]]/gv));
}

export function decoders({ see, fails, sample }) {
  sample(
    (random) => [
      random.bytes(),
      random.pick(["utf-8", "utf-16le", "utf-16be", "iso-8859-2", "koi8-r"]),
    ],
    (bytes, encoding) => new TextDecoder(encoding).decode(bytes),
  );
  sample(
    (random) => [new TextEncoder().encode(random.text()), random.integer(0, 9)],
    (bytes, cut) => {
      const decoder = new TextDecoder();
      return [
        decoder.decode(bytes.subarray(0, cut), { stream: true }),
        decoder.decode(bytes.subarray(cut)),
      ];
    },
  );
  see(() => new TextDecoder("shift_jis").decode(Uint8Array.of(0x82, 0xa0)));
  see(() => new TextDecoder().decode(Uint8Array.of(0xef, 0xbb, 0xbf, 0x61)));
  see(() => [
    new TextEncoder().encode("\ud800"),
    new TextEncoder().encodeInto("aé", new Uint8Array(2)),
  ]);
  see(() => [btoa("é"), atob(" YQ ")]);
  fails(() => new TextDecoder("utf-8", { fatal: true }).decode(Uint8Array.of(0xff)));
  fails(() => btoa("中"));
}
