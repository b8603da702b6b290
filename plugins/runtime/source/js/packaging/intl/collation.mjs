// Derives the weights of the Unicode Collation Algorithm for a locale, by asking ICU's collator for orders.
//
// A unit is a character in NFD, or a sequence that sorts as one, such as Czech `ch`. An atom is the least
// unit of a primary weight, and that weight is its position in `atoms`. Every other unit is in `others`,
// with its primary, secondary and tertiary weights, each as a string of code units.

import { COMMON_WEIGHT, FIRST_PRIMARY } from "../../modules/intl/weights.js";

// This character has no weight, and keeps its neighbours from forming a unit.
const SEPARATOR = "\u034f";
// This one has the greatest weight.
const GREATEST = "\uffff";
const EXPANSION_MAX = 18;
// The room between the secondary weights of two marks, for those that no mark has.
const GAP = 64;
// Leaves out rare ideographs and ancient scripts, so that the weights fit in 16 bits.
const RANGES = [[0, 0xd800], [0xf900, 0xfffd], [0x1d400, 0x1d800], [0x1f000, 0x1fb00], [0xe0001, 0xe01f0]];
const LETTERS = [..."abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"];

const range = ([start, end]) => Array.from({ length: end - start }, (_, at) => String.fromCodePoint(start + at));
const pairsOf = (firsts, seconds) => firsts.flatMap((first) => seconds.map((second) => first + second));

// The number of items in a sorted list that satisfy a condition, which holds for a prefix of it.
function countWhile(items, holds) {
  let low = 0;
  let high = items.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (holds(items[middle])) low = middle + 1;
    else high = middle;
  }
  return low;
}

function groupsOf(sorted, compare) {
  const groups = [];
  for (const unit of sorted) {
    if (groups.length > 0 && compare(groups.at(-1)[0], unit) === 0) groups.at(-1).push(unit);
    else groups.push([unit]);
  }
  return groups;
}

function unitsOf(compare) {
  const characters = RANGES.flatMap(range).filter((character) => /[^\p{Cn}\p{Co}\uac00-\ud7a3]/u.test(character));
  const decomposed = characters.map((character) => character.normalize("NFD"));
  const joinsLast = (text) => compare(text, text.replace(/.$/su, `${SEPARATOR}$&`)) !== 0;

  const kana = range([0x3041, 0x30fb]).filter((character) => character === character.normalize("NFD"));
  const candidates = [
    ...decomposed.filter((text) => [...text].length > 1),
    ...pairsOf(LETTERS, [...LETTERS, "·"]),
    ...pairsOf([...range([0xe40, 0xe45]), ...range([0xec0, 0xec5])], [...range([0xe01, 0xe2f]), ...range([0xe81, 0xeaf])]),
    ...pairsOf([...kana, ...pairsOf(kana, ["\u3099", "\u309a"])], [..."ーゝヽ"]),
  ];
  const sequences = candidates.filter(joinsLast);
  const digraphs = sequences.filter((text) => /^[a-z]{2}$/i.test(text));
  const longer = [...pairsOf(digraphs, LETTERS).filter(joinsLast), ...digraphs.map((text) => text[0] + text)];

  const singles = characters.filter((character, at) => character === decomposed[at]);
  return [...new Set([...singles, ...sequences, ...longer.filter((text) => compare(text, text.replace(/^./, `$&${SEPARATOR}`)) !== 0)])];
}

export function collationOf(locale) {
  const comparer = (sensitivity, more) => new Intl.Collator(locale, { sensitivity, ignorePunctuation: false, ...more }).compare;
  const [base, accent, variant] = ["base", "accent", "variant"].map((sensitivity) => comparer(sensitivity));
  const groups = groupsOf(unitsOf(variant).sort(variant), base);

  const weightless = groups.shift();
  const marks = groupsOf(weightless.filter((unit) => accent(unit, "") !== 0), accent);

  // A group that begins with the previous atom, as ß does with s, has several primary weights.
  const atoms = [];
  let placed = "";
  const place = (group) => {
    const atom = { text: group[0], weight: FIRST_PRIMARY + placed.length, variants: group.filter((unit) => accent(unit, group[0]) === 0) };
    // A sequence keeps its position with a character that no text can look up.
    placed += [...atom.text].length === 1 ? atom.text : GREATEST;
    atoms.push(atom);
    return [atom];
  };
  const expands = (group) => atoms.length > 0 && base(atoms.at(-1).text + SEPARATOR + GREATEST, group[0]) > 0;
  const spellings = groups.map((group) => (expands(group) ? undefined : place(group)));

  const join = (spelling) => spelling.map(({ text }) => text).join(SEPARATOR);
  function spell(unit) {
    const spelling = [];
    while (spelling.length < EXPANSION_MAX && base(join(spelling), unit) !== 0) {
      const prefix = join(spelling) + SEPARATOR;
      spelling.push(atoms[Math.max(countWhile(atoms, ({ text }) => base(prefix + text, unit) <= 0) - 1, 0)]);
    }
    return spelling.length < EXPANSION_MAX ? spelling : undefined;
  }

  const others = Object.fromEntries(weightless.map((unit) => [unit, ["", "", ""]]));
  for (const [at, group] of marks.entries()) {
    for (const [rank, same] of groupsOf(group, variant).entries()) {
      for (const unit of same) others[unit] = ["", String.fromCharCode((at + 1) * GAP), String.fromCharCode(COMMON_WEIGHT + rank)];
    }
  }

  function weigh(unit, spelling, accentRank, peers) {
    const [first, ...rest] = spelling;
    const written = (head, mark = "") => [head, mark, join(rest)].join(SEPARATOR);
    const secondary = spelling.map(() => COMMON_WEIGHT);
    const tertiary = [...secondary];

    // An accent of its own counts as a mark after the first atom. Some go beyond all marks.
    let mark;
    if (accent(unit, join(spelling)) !== 0) {
      const count = countWhile(marks, ([one]) => accent(written(first.text, one), unit) <= 0);
      const isExact = count > 0 && accent(written(first.text, marks[count - 1][0]), unit) === 0;
      mark = isExact ? marks[count - 1][0] : null;
      secondary.splice(1, 0, count * GAP + (isExact ? 0 : COMMON_WEIGHT + 1 + Math.min(accentRank, GAP / 2)));
      tertiary.push(COMMON_WEIGHT);
    }

    // Even weights are those of the first atom's variants, and odd ones lie between them.
    const rivals = mark === null ? peers : first.variants.map((one) => written(one, mark));
    const below = groupsOf(rivals.slice(0, countWhile(rivals, (one) => variant(one, unit) < 0)), variant).length;
    const isRival = rivals.some((one) => variant(one, unit) === 0);
    tertiary[0] += 2 * below - (isRival ? 0 : 1);
    return [spelling.map(({ weight }) => weight), secondary, tertiary].map((weights) => String.fromCharCode(...weights));
  }

  for (const [at, group] of groups.entries()) {
    const spelling = spellings[at] ?? spell(group[0]);
    if (!spelling || (spellings[at] && group.length === 1 && [...group[0]].length === 1)) continue;

    for (const [accentRank, peers] of groupsOf(group, accent).entries()) {
      for (const unit of peers) others[unit] = weigh(unit, spelling, accentRank, peers);
    }
  }

  const shifted = comparer("variant", { ignorePunctuation: true });
  const { ignorePunctuation, caseFirst } = new Intl.Collator(locale).resolvedOptions();
  return {
    atoms: placed,
    others,
    firstAfterPunctuation: atoms[countWhile(atoms, ({ text }) => shifted(text, "") === 0)].weight,
    hasBackwardAccents: accent("côte", "coté") < 0,
    defaults: { ignorePunctuation, caseFirst },
  };
}
