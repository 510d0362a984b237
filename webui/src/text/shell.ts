// Writes command lines that can be pasted into a POSIX shell.

export const quote = (text: string) =>
  /^[\w@%+:,./-][\w@%+=:,./-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;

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
