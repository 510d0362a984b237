// Writes and reads command lines as a POSIX shell does.

export const quote = (text: string) =>
  /^[\w@%+:,./-][\w@%+=:,./-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;

const PART = /'([^']*)'|"((?:[^"\\]|\\.)*)"|\\(.)|[^\s'"\\]/g;
const WORD = new RegExp(`(?:${PART.source})+`, 'g');

/** The words of a line, without their quotes. Nothing is expanded. */
export function split(line: string): string[] {
  if (line.replace(WORD, '').trim()) throw new Error('a quotation mark is not closed');
  const unquote = (plain: string, single?: string, double?: string, escaped?: string) =>
    single ?? double?.replace(/\\(["\\$`])/g, '$1') ?? escaped ?? plain;
  return (line.match(WORD) ?? []).map((word) => word.replace(PART, unquote));
}

/** pvc`vm start ${name}` quotes the inserted values. A list becomes several words. */
export function pvc(parts: TemplateStringsArray, ...values: (string | number | string[] | undefined)[]): string {
  const words = values.map((value) =>
    [value ?? []]
      .flat()
      .map((one) => quote(String(one)))
      .join(' '),
  );
  return `pvc ${String.raw(parts, ...words)}`.trimEnd();
}
