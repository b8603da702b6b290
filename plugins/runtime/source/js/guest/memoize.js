/** Remembers the results of a function of up to two strings, and starts afresh after `entriesMax` of them. */
export function memoize(compute, entriesMax = 256) {
  const results = new Map();
  return (first, second) => {
    const key = second === undefined ? first : `${second}\0${first}`;
    let result = results.get(key);
    if (result !== undefined) return result;

    result = compute(first, second);
    if (results.size >= entriesMax) results.clear();
    results.set(key, result);
    return result;
  };
}
