// What follows from a fault's name: its kind, its title, and its entry in the manual.
import type { Fault } from '../api/schema';
import { nameOf } from '../text/format';

/** "fence-stuck" for fence-stuck.hv1. */
export const faultKind = (fault: Fault): string => nameOf(fault).replace(/\..*/, '');

/** "BMC unreachable" for bmc-unreachable.hv1. */
export const faultTitle = (fault: Fault): string =>
  nameOf(fault)
    .replace(/^ceph\./, 'Ceph: ')
    .replace(/\..*/, '')
    .replaceAll('-', ' ')
    .replace(/\b(vm|bmc|osd|pg|dns|dhcp|frr|ca|bgp|cpu|mtu|nic)(?=s?\b)/g, (short) => short.toUpperCase());

export const troubleshootingAddress = (fault: Fault): string => `/manual/troubleshooting.html#${faultKind(fault)}`;
