// The IP addresses of VMs: leased, reserved and fixed ones, and those that guest agents report.
import { useMemo } from 'preact/hooks';
import type { Nic, Vm } from '../api/schema';
import { isRunning } from '../model/states';
import { nameOf } from '../text/format';
import { useQuery } from './query';
import { networks } from './store';

const distinct = (addresses: (string | undefined)[]) => [...new Set(addresses)].flatMap((address) => address || []);

export function useAddresses() {
  const leases = useQuery('ListLeases', {}, 10).data?.leases;
  const guests = useQuery('ListGuestAddresses', {}, 10).data?.vms;
  return useMemo(() => {
    const known = new Map<string, (string | undefined)[]>();
    const add = (key: string, ...addresses: (string | undefined)[]) =>
      known.set(key, [...(known.get(key) ?? []), ...addresses]);
    for (const { vni, mac, address } of leases ?? []) add(`${vni} ${mac}`, address);
    for (const { vni, reservations = [] } of networks.all)
      for (const { mac, ipv4, ipv6 } of reservations) add(`${vni} ${mac}`, ipv4, ipv6);
    const reported = new Map(guests?.map(({ vm, addresses }) => [vm, addresses]));
    const ofNic = (nic: Nic) => distinct([...(known.get(`${nic.network} ${nic.mac}`) ?? []), ...(nic.addresses ?? [])]);
    const ofVm = (vm: Vm) =>
      distinct([...(vm.spec?.nics ?? []).flatMap(ofNic), ...((isRunning(vm) && reported.get(nameOf(vm))) || [])]);
    return { ofNic, ofVm };
  }, [leases, guests, networks.all]);
}
