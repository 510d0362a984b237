// Finds and orders the results of the search.

export interface Hit {
  kind: string;
  label: string;
  note?: string;
  /** Found, but not shown. */
  keywords?: string;
  open(): void;
}

export const wordsOf = (query: string) => query.toLowerCase().split(/\s+/).filter(Boolean);

/** Every word must occur. Whole words count most, so "start" finds Start before Restart. */
export function rank(hits: Hit[], query: string): Hit[] {
  const words = wordsOf(query);
  const scored = hits.flatMap((hit) => {
    const text = ` ${hit.label} ${hit.note ?? ''} ${hit.keywords ?? ''} `.toLowerCase().replace(/\s+/g, ' ');
    if (!words.every((word) => text.includes(word))) return [];
    const points = words.map((word) => Number(text.includes(` ${word} `)) + Number(text.includes(` ${word}`)));
    const label = wordsOf(hit.label);
    const isNamed = label.every((word) => words.includes(word));
    return { hit, score: points.reduce((a, b) => a + b, isNamed ? label.length / (words.length + 1) : 0) };
  });
  return scored.sort((a, b) => b.score - a.score).map(({ hit }) => hit);
}
