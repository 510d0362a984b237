// The filter of the list of VMs, such as "web state:running -tag:test mem>4G".
import type { Vm } from '../api/schema';
import { MIB, nameOf } from '../text/format';
import { parseSize } from '../text/units';
import { descriptionOf, nodeOf, vmState } from './states';

type Test = (vm: Vm) => boolean;

/** What a VM's own object does not tell. */
export interface Lookup {
  networkName(number: string): string;
  addresses(vm: Vm): string[];
}

function comparison(key: string, operator: string, text: string): Test {
  const limit = key === 'mem' ? parseSize(text, 'M') / MIB : Number(text);
  if (Number.isNaN(limit)) throw new Error('expected a number');
  return (vm) => {
    const value = Number((key === 'mem' ? vm.spec?.memoryMib : vm.spec?.vcpus) ?? 0);
    return value === limit ? /[=:]/.test(operator) : operator.startsWith(value > limit ? '>' : '<');
  };
}

/** Undefined: the term is not complete yet. */
function parseTerm(term: string, lookup: Lookup): Test | undefined {
  const [, key, operator = '', value = ''] = /^(state|node|tag|net|mem|cpu)(:|[<>]=?|=)(.*)$/.exec(term) ?? [];
  if (!key) {
    const texts = (vm: Vm) => [
      nameOf(vm),
      descriptionOf(vm).toLowerCase(),
      ...(vm.spec?.tags ?? []),
      ...lookup.addresses(vm),
      ...(term.includes(':') ? (vm.spec?.nics ?? []).map((nic) => nic.mac) : []),
    ];
    return term ? (vm) => texts(vm).some((text) => text?.includes(term)) : undefined;
  }
  if (!value) return undefined;
  if (key === 'mem' || key === 'cpu') return comparison(key, operator, value);
  if (/[<>]/.test(operator)) throw new Error(`expected ${key}:${value}`);
  const wanted = value.split(',').filter(Boolean);
  if (key === 'state') return (vm) => wanted.some((state) => vmState(vm).text.replace(' ', '-').startsWith(state));
  if (key === 'node') return (vm) => wanted.includes(nodeOf(vm));
  if (key === 'tag') return (vm) => wanted.some((tag) => vm.spec?.tags?.includes(tag));
  return (vm) =>
    (vm.spec?.nics ?? []).some(({ network = '', bridge = '' }) =>
      [network, bridge, lookup.networkName(network)].some((name) => wanted.includes(name.toLowerCase())),
    );
}

/** A filter with a problem matches nothing, so that no action is applied to the wrong VMs. */
export function parseFilter(text: string, lookup: Lookup): { matches: Test; problem?: string } {
  const tests: Test[] = [];
  for (const term of text.toLowerCase().split(/\s+/)) {
    const negated = term.startsWith('-');
    try {
      const test = parseTerm(negated ? term.slice(1) : term, lookup);
      if (test) tests.push((vm) => test(vm) !== negated);
    } catch (error) {
      return { matches: () => false, problem: `${term}: ${(error as Error).message}` };
    }
  }
  return { matches: (vm) => tests.every((test) => test(vm)) };
}
