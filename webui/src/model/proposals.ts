// Values that forms propose, so that a first network and a first VM work as they are.
import { type Ip, parseIp } from './ip';

interface Range {
  first: bigint;
  last: bigint;
}

/** Of an IPv4 subnet, or of a single address. */
function rangeOf(text = ''): Range | undefined {
  const [address, prefix = '32'] = text.trim().split('/');
  const ip: Ip | undefined = parseIp(address);
  if (ip?.bits !== 32 || !/^\d+$/.test(prefix) || Number(prefix) > 32) return undefined;
  const size = 1n << BigInt(32 - Number(prefix));
  const first = ip.value - (ip.value % size);
  return { first, last: first + size - 1n };
}

const show = (value: bigint) => [24n, 16n, 8n, 0n].map((shift) => (value >> shift) & 255n).join('.');

/** `taken` are subnets and addresses. */
export function freeSubnet(taken: (string | undefined)[]): string {
  const ranges = taken.flatMap((text) => rangeOf(text) ?? []);
  const candidates = ['10.N.0', '192.168.N'].flatMap((form) =>
    Array.from({ length: 250 }, (_, index) => `${form.replace('N', String(index + 1))}.0/24`),
  );
  const isFree = (own?: Range) => own && !ranges.some(({ first, last }) => first <= own.last && own.first <= last);
  return candidates.find((subnet) => isFree(rangeOf(subnet))) ?? '';
}

/** The gateway is the first address. DHCP gets the upper three quarters, and the rest is left for fixed addresses. */
export function addressPlan(subnet?: string): { gateway: string; dhcp: string } {
  const { first = 0n, last = 0n } = rangeOf(subnet) ?? {};
  const size = last - first + 1n;
  if (size < 8n) return { gateway: '', dhcp: '' };
  return { gateway: show(first + 1n), dhcp: `${show(first + size / 4n)}-${show(last - 1n)}` };
}

export function firstFree(from: number, taken: (number | undefined)[]): number {
  let number = from;
  while (taken.includes(number)) number++;
  return number;
}
