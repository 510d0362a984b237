// The checksum of transfers: a file's length and its CRC-32, as in gzip. A hole of any size is passed at once.

export interface Checksum {
  bytes: number;
  crc32: number;
}

export const EMPTY: Checksum = { bytes: 0, crc32: 0 };

/** In a polynomial, the highest bit is x^0. */
const POLYNOMIAL = 0xedb88320;
const X_TO_THE_8 = 0x00800000;

const timesX = (value: number) => (value >>> 1) ^ (value & 1 ? POLYNOMIAL : 0);

function multiply(first: number, second: number): number {
  let product = 0;
  for (let bit = 31, term = second; bit >= 0; bit--, term = timesX(term)) if ((first >>> bit) & 1) product ^= term;
  return product;
}

const TABLE = Int32Array.from({ length: 256 }, (_, byte) => multiply(X_TO_THE_8, byte));

/** Adds zeros up to this length. Each multiplies the register by x^8. */
export function padded(sum: Checksum, bytes: number): Checksum {
  let register = ~sum.crc32;
  for (let left = bytes - sum.bytes, factor = X_TO_THE_8; left > 0; left = Math.floor(left / 2)) {
    if (left % 2) register = multiply(factor, register);
    factor = multiply(factor, factor);
  }
  return { bytes: Math.max(bytes, sum.bytes), crc32: ~register >>> 0 };
}

export function appended(sum: Checksum, data: Uint8Array): Checksum {
  let register = ~sum.crc32;
  for (const byte of data) register = (register >>> 8) ^ (TABLE[(register ^ byte) & 255] ?? 0);
  return { bytes: sum.bytes + data.length, crc32: ~register >>> 0 };
}

/** As the API has it. */
export const hex = (sum: Checksum) => sum.crc32.toString(16).padStart(8, '0');
