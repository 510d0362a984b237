// Helpers for reading streams and binary fields.

export const pause = (milliseconds: number) => new Promise((resolve) => setTimeout(resolve, milliseconds));

export async function* texts(response: Response): AsyncGenerator<string> {
  const reader = response.body?.getReader();
  const decoder = new TextDecoder();
  while (reader) {
    const { done, value } = await reader.read();
    if (done) return;
    yield decoder.decode(value, { stream: true });
  }
}

/** For each piece that arrives, yields the records that it completes. `whole`: an end within a record is an error. */
export async function* records(
  pieces: AsyncIterable<string>,
  separator: string,
  whole = false,
): AsyncGenerator<string[]> {
  let rest = '';
  for await (const piece of pieces) {
    const complete = (rest + piece).split(separator);
    rest = complete.pop() ?? '';
    yield complete;
  }
  if (whole && rest.trim()) throw new Error('The answer is incomplete');
}

export function fromBase64(text = '') {
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
}

export function toBase64(bytes: Uint8Array): string {
  let text = '';
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(text);
}
