// The part of CBOR that the frames of a worker's stream use.

const SIMPLE = { 20: false, 21: true, 22: null, 23: undefined };
const INDEFINITE = 31;
const BREAK = 0xff;

export function decode(bytes) {
  let at = 0;
  const take = (length) => bytes.subarray(at, (at += length));

  function items(count, item) {
    const list = [];
    while (count === undefined ? bytes[at] !== BREAK : list.length < count) list.push(item());
    if (count === undefined) at++;
    return list;
  }

  function argument(info) {
    if (info < 24) return info;
    if (info === INDEFINITE) return undefined;
    const number = BigInt(`0x${take(2 ** (info - 24)).toString("hex")}`);
    return number > Number.MAX_SAFE_INTEGER ? number : Number(number);
  }

  function value() {
    const [head] = take(1);
    const [major, info] = [head >> 5, head & 31];
    if (major === 7) return info === 27 ? take(8).readDoubleBE() : info === 26 ? take(4).readFloatBE() : SIMPLE[info];

    const number = argument(info);
    if (major === 0) return number;
    if (major === 1) return -1 - number;
    if (major === 2) return take(number);
    if (major === 3) return take(number).toString();
    if (major === 4) return items(number, value);
    if (major === 5) return Object.fromEntries(items(number, () => [value(), value()]));
    throw new Error(`unexpected CBOR tag ${number}`);
  }

  return value();
}

function head(major, number) {
  const bytes = Buffer.alloc(9, (major << 5) | 27);
  bytes.writeBigUInt64BE(BigInt(number), 1);
  return bytes;
}

/** Takes whole numbers that are not negative. */
export function encode(value) {
  if (value === null || typeof value === "boolean") return Buffer.of(value === null ? 0xf6 : 0xf4 + value);
  if (typeof value === "number" || typeof value === "bigint") return head(0, value);
  if (Buffer.isBuffer(value)) return Buffer.concat([head(2, value.length), value]);
  if (typeof value === "string") return Buffer.concat([head(3, Buffer.byteLength(value)), Buffer.from(value)]);
  if (Array.isArray(value)) return Buffer.concat([head(4, value.length), ...value.map(encode)]);

  const fields = Object.entries(value);
  return Buffer.concat([head(5, fields.length), ...fields.flat().map(encode)]);
}
