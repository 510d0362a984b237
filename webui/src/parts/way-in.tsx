// How a VM in a managed network is reached from outside the cluster.
import { forwardPort } from '../actions/networks';
import type { Network, Nic, Vm } from '../api/schema';
import { cluster, networks } from '../state/store';
import { nameOf } from '../text/format';
import { Button } from './buttons';

function entrances({ forwards = [], outsideAddresses = [] }: Network, addresses: string[]): string[] {
  const floating = cluster.value.settings?.floatingAddress?.split('/')[0] || 'floating address';
  return [
    ...outsideAddresses.flatMap(({ address = '', to = '' }) => (addresses.includes(to) ? address : [])),
    ...forwards.flatMap(({ address, port, to = '', toPort }) =>
      addresses.includes(to) ? `${address || floating}:${port} to port ${toPort || port}` : [],
    ),
  ];
}

/** Undefined: it has no IPv4 address in such a network. */
export function wayIn(vm: Vm, addressesOf: (nic: Nic) => string[]) {
  const routed = (vm.spec?.nics ?? []).flatMap((nic) => {
    const network = networks.get(nic.network);
    const addresses = addressesOf(nic).filter((address) => !address.includes(':'));
    return network?.spec?.managed?.ipv4?.gateway && addresses.length ? { network, addresses } : [];
  });
  const [first] = routed;
  if (!first) return undefined;
  const ways = routed.flatMap(({ network, addresses }) => entrances(network, addresses));
  if (ways.length) return <a href={`/networks/${nameOf(first.network)}/nat`}>{ways.join(', ')}</a>;
  return <Button action={forwardPort(nameOf(first.network), { vm: nameOf(vm), address: first.addresses[0] ?? '' })} />;
}
