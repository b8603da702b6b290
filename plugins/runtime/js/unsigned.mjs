// Repairs `u32` in a component that embeds QuickJS, whose runtime converts it as if it were an `s32`.
//
// All values pass through two functions of that runtime. This gives each a prologue that takes the way
// of an `f64` instead, which costs a policy less fuel than a conversion in JavaScript would.

const HEADER_BYTES = 8;
// Sections of a component, and of a core module.
const [MODULE, COMPONENT] = [1, 4];
const [IMPORTS, EXPORTS, CODE] = [2, 7, 10];
const [FUNCTION, TABLE, GLOBAL] = [0, 1, 3];

const [IF, END, RETURN, CALL, LOCAL_GET, LOCAL_TEE] = [0x04, 0x0b, 0x0f, 0x10, 0x20, 0x22];
const [I32_CONST, F64_CONST, I32_LT_S, F64_LT, F64_GE, I32_AND] = [0x41, 0x44, 0x48, 0x63, 0x66, 0x71];
const [I32_TRUNC_F64_U, F64_CONVERT_I32_U, VOID, F64] = [0xab, 0xb8, 0x40, 0x7c];

// Unsigned LEB128.
const leb = (number) => (number < 128 ? [number] : [(number % 128) + 128, ...leb(Math.floor(number / 128))]);
const f64 = (number) => [F64_CONST, ...new Uint8Array(Float64Array.of(number).buffer)];
const join = (parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
const sized = (bytes) => join([leb(bytes.length), bytes]);

class Reader {
  constructor(bytes) {
    this.rest = bytes;
  }

  take(count) {
    const bytes = this.rest.subarray(0, count);
    this.rest = this.rest.subarray(count);
    return bytes;
  }

  number() {
    const [byte] = this.take(1);
    return byte < 128 ? byte : byte - 128 + 128 * this.number();
  }

  sized() {
    return this.take(this.number());
  }

  list(readItem) {
    return Array.from({ length: this.number() }, () => readItem(this));
  }
}

function sectionsOf(binary) {
  const sections = [];
  for (const reader = new Reader(binary.subarray(HEADER_BYTES)); reader.rest.length > 0; )
    sections.push({ id: reader.number(), bytes: reader.sized() });
  return sections;
}

function mapSections(binary, change) {
  const sections = sectionsOf(binary).flatMap(({ id, bytes }) => [[id], sized(change(id, bytes))]);
  return join([binary.subarray(0, HEADER_BYTES), ...sections]);
}

function readImportKind(reader) {
  reader.sized();
  reader.sized();
  const kind = reader.number();
  if (kind === TABLE || kind === GLOBAL) reader.take(1);

  // The type of a function, the mutability of a global, or the flags of the limits that follow.
  const flags = reader.number();
  if (kind !== FUNCTION && kind !== GLOBAL) for (let limits = 1 + (flags & 1); limits > 0; limits--) reader.number();
  return kind;
}

// `prologue` gets the index of a new local of type `f64`.
function withPrologue(body, parameters, prologue) {
  const reader = new Reader(body);
  const locals = reader.list(() => [reader.number(), reader.number()]);
  const added = locals.reduce((sum, [count]) => sum + count, parameters);

  const declarations = [...locals, [1, F64]].flatMap(([count, type]) => [...leb(count), type]);
  return join([leb(locals.length + 1), declarations, prologue(leb(added)), reader.rest]);
}

// Returns `undefined` for any module but the runtime.
function repairRuntime(module) {
  const sections = sectionsOf(module);
  const items = (id, readItem) => new Reader(sections.find((section) => section.id === id)?.bytes ?? Buffer.of(0)).list(readItem);

  const exported = items(EXPORTS, (reader) => [String(reader.sized()), reader.number(), reader.number()]);
  const [pushU32, popU32, pushF64, popF64] = ["push_u32", "pop_u32", "push_f64", "pop_f64"].map(
    (wanted) => exported.find(([name]) => name === `wit_dylib_${wanted}`)?.[2],
  );
  if ([pushU32, popU32, pushF64, popF64].includes(undefined)) return undefined;

  const imported = items(IMPORTS, readImportKind).filter((kind) => kind === FUNCTION).length;
  const bodies = items(CODE, (reader) => reader.sized());
  const repair = (index, ...rest) => (bodies[index - imported] = withPrologue(bodies[index - imported], ...rest));

  // The linker has merged this function with those for signed numbers, which no interface of ours has.
  repair(pushU32, 2, () => [
    ...[LOCAL_GET, 1, I32_CONST, 0, I32_LT_S, IF, VOID],
    ...[LOCAL_GET, 0, LOCAL_GET, 1, F64_CONVERT_I32_U, CALL, ...leb(pushF64), RETURN, END],
  ]);
  // A number that is out of range is put back, and the original code deals with it.
  repair(popU32, 1, (value) => [
    ...[LOCAL_GET, 0, CALL, ...leb(popF64), LOCAL_TEE, ...value, ...f64(0), F64_GE],
    ...[LOCAL_GET, ...value, ...f64(2 ** 32), F64_LT, I32_AND, IF, VOID],
    ...[LOCAL_GET, ...value, I32_TRUNC_F64_U, RETURN, END],
    ...[LOCAL_GET, 0, LOCAL_GET, ...value, CALL, ...leb(pushF64)],
  ]);

  return mapSections(module, (id, bytes) => (id === CODE ? join([leb(bodies.length), ...bodies.map(sized)]) : bytes));
}

export function withUnsignedIntegers(component) {
  let runtimes = 0;
  function visit(id, bytes) {
    if (id === COMPONENT) return mapSections(bytes, visit);

    const repaired = id === MODULE ? repairRuntime(bytes) : undefined;
    if (repaired) runtimes++;
    return repaired ?? bytes;
  }

  const repaired = mapSections(component, visit);
  if (runtimes !== 1) throw new Error(`expected one QuickJS runtime in the component, but found ${runtimes}`);
  return repaired;
}
