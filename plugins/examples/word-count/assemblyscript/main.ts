// Counts the words on standard input, and prints the counts as JSON.

/** Decodes the input only at its end, because one read can stop within a character. */
function readInput(): string {
  let bytes = new Uint8Array(4096);
  let length = 0;

  while (true) {
    const count = process.stdin.read(bytes.buffer, length);
    if (count == 0) return String.UTF8.decode(bytes.buffer.slice(0, length));
    length += count;

    if (length == bytes.length) {
      const larger = new Uint8Array(2 * length);
      larger.set(bytes);
      bytes = larger;
    }
  }
}

const text = readInput().replaceAll("\t", " ").replaceAll("\r", " ").replaceAll("\n", " ");
const words = text.split(" ").filter((word) => word.length > 0);

const distinct = new Set<string>();
for (let index = 0; index < words.length; index++) {
  distinct.add(words[index]);
}

process.stdout.write(`{"words":${words.length},"distinct":${distinct.size}}\n`);
