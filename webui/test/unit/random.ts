// Repeatable random values for property tests.

export function seeded(seed: number) {
  let state = seed;
  const below = (limit: number) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };
  const pick = <T>(items: T[]) => items[below(items.length)] as T;
  const text = (pieces: string[]) => Array.from({ length: below(9) }, () => pick(pieces)).join('');
  return { below, pick, text };
}
