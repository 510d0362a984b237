// Reads IPv4 and IPv6 addresses.

export interface Ip {
  text: string;
  bits: 32 | 128;
  value: bigint;
}

const joined = (parts: string[], prefix: string, width: bigint) =>
  parts.reduce((value, part) => (value << width) | BigInt(prefix + part), 0n);

export function parseIp(text = ''): Ip | undefined {
  const octets = text.split('.');
  if (octets.length === 4 && octets.every((octet) => /^(0|[1-9]\d*)$/.test(octet) && Number(octet) < 256))
    return { text, bits: 32, value: joined(octets, '', 8n) };
  const [head = [], tail, extra] = text.split('::').map((half) => (half ? half.split(':') : []));
  const groups = tail ? [...head, ...Array(Math.max(1, 8 - head.length - tail.length)).fill('0'), ...tail] : head;
  if (extra || groups.length !== 8 || !groups.every((group) => /^[\da-f]{1,4}$/i.test(group))) return undefined;
  return { text, bits: 128, value: joined(groups, '0x', 16n) };
}
