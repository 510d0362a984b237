// Actions for a VM's disks and NICs.

import { call } from '../api/call';
import type { Disk, Nic, NicRate } from '../api/schema';
import { pvc } from '../text/shell';
import { parseSize } from '../text/units';
import { action, type Values } from './action';
import { imageChoices, networkChoices, poolChoices } from './choices';
import { editing } from './conflict';
import {
  ARGUMENT,
  advanced,
  check,
  enumeration,
  integer,
  items,
  list,
  NO_FLAG,
  oneOf,
  required,
  size,
  text,
  wholeNumber,
} from './field';
import { refuseExisting } from './vm-lists';

export const buses = enumeration('DISK_BUS', 'virtio scsi sata');
const bus = buses('_bus', 'Bus', NO_FLAG);
const models = { ...advanced, ...oneOf('virtio e1000e e1000 vmxnet3 rtl8139') };

const diskText = ({ _volume, _size, _pool, _bus, _readOnly, _iops, _rate }: Values) =>
  [
    _volume || 'VOLUME',
    _size && `:${_size}`,
    _pool && `,pool=${_pool}`,
    _bus && `,bus=${_bus}`,
    _readOnly && ',ro',
    _iops && `,iops=${_iops}`,
    _rate && `,rate=${_rate}`,
  ].join('');

const diskOf = ({ _volume, _size, _pool, _bus, _readOnly, _iops, _rate }: Values): Disk => ({
  volume: _volume?.trim(),
  createBytes: _size ? String(parseSize(_size)) : undefined,
  pool: _pool,
  bus: _bus ? (bus.parse(_bus) as Disk['bus']) : undefined,
  readOnly: Boolean(_readOnly),
  maxIops: _iops ? Number(_iops) : undefined,
  maxBytesPerSecond: _rate ? String(parseSize(_rate)) : undefined,
});

/** The form shows only the average, but a request replaces the whole limit. So the present peak and burst go with it. */
function rate<const P extends string>(path: P, label: string, option: string, present: NicRate = {}) {
  const { peakKbit = 0, burstKib = 0 } = present;
  const limit = (averageKbit: number): NicRate =>
    averageKbit ? { averageKbit, peakKbit: peakKbit && Math.max(peakKbit, averageKbit), burstKib } : {};
  function flag(typed: string): string[] {
    const { averageKbit, peakKbit: peak } = limit(Number(typed));
    const parts = [averageKbit, peak || (burstKib && averageKbit), burstKib].flatMap((part) =>
      part ? `${part}K` : [],
    );
    return [option, averageKbit ? parts.join('/') : 'none'];
  }
  return text(path, label, flag, {
    ...advanced,
    parse: (typed) => limit(wholeNumber(typed)),
    show: ({ averageKbit }: NicRate) => String(averageKbit || ''),
    empty: {},
  });
}

const rates = <const P extends string>(at: P, { rateIn, rateOut }: Nic = {}) => [
  rate(`${at}.rateIn` as const, 'Inbound limit in kbit/s', '--rate-in', rateIn),
  rate(`${at}.rateOut` as const, 'Outbound limit in kbit/s', '--rate-out', rateOut),
];

export const deviceActions = (name: string) => ({
  addDisk: action('Add disk', 'UpdateVm', { name }, (values) => pvc`vm disk add ${name} ${diskText(values)}`, {
    fields: [
      text('_volume', 'Volume', NO_FLAG, { ...required, refusals: /isks\.\d+\.volume$/ }),
      size('_size', 'Size', NO_FLAG, {
        hint: 'Such as 20G. Leave it empty for an existing volume.',
        refusals: /isks\.\d+\.createBytes$/,
      }),
      text('_pool', 'Storage pool', NO_FLAG, { choices: poolChoices }),
      bus,
      check('_readOnly', 'Read-only', NO_FLAG),
      integer('_iops', 'IOPS limit', NO_FLAG, advanced),
      size('_rate', 'Throughput limit', NO_FLAG, { ...advanced, hint: 'In bytes per second, such as 100M.' }),
    ],
    async run(_, { values, signal }) {
      const addDisks = [diskOf(values)];
      refuseExisting(addDisks, 'Choose another name, or leave the size empty to attach that volume.');
      return call('UpdateVm', { name, addDisks }, signal);
    },
  }),
  insertCd: action('Insert CD', 'UpdateVm', { name }, pvc`vm cd insert ${name}`, {
    fields: [text('_image', 'Image', ARGUMENT, { ...required, choices: imageChoices(true) })],
    run: (_, { values, signal }) =>
      call('UpdateVm', { name, addDisks: [{ volume: values._image, cdrom: true, readOnly: true }] }, signal),
  }),
  addNic: action('Add NIC', 'UpdateVm', { name }, pvc`vm network add ${name}`, {
    fields: [
      text('addNics.0.network', 'Network', ARGUMENT, { choices: networkChoices }),
      text('addNics.0.bridge', 'Or a bridge of the hosts', '--bridge'),
      text('addNics.0.mac', 'MAC address', '--mac', advanced),
      text('addNics.0.model', 'Model', '--model', models),
      ...rates('addNics.0'),
      list('addNics.0.addresses', 'Additional IP addresses', '--address', advanced),
      integer('addNics.0.queues', 'Queues', '--queues', advanced),
      check('addNics.0.trusted', 'Allow any source address', '--no-spoof-check', advanced),
    ],
  }),
});

export const changeBus = (name: string, { volume, bus }: Disk) =>
  action('Change bus', 'UpdateVm', { name, changeDisks: [{ volume, bus }] }, pvc`vm disk modify ${name} ${volume}`, {
    confirm: 'The VM must be off. Its guest needs the driver of the new bus.',
    fields: [buses('changeDisks.0.bus', 'Bus', '--bus', required)],
  });

export const detachDisk = (name: string, { volume = '', cdrom }: Disk) =>
  action(
    cdrom ? 'Eject' : 'Detach',
    'UpdateVm',
    cdrom ? { name, ejectCds: [volume] } : { name, removeDisks: [volume] },
    cdrom ? pvc`vm cd eject ${name} ${volume}` : pvc`vm disk remove ${name} ${volume}`,
    { confirm: `${name} can no longer use ${volume}. The data stays.` },
  );

async function presentNic(name: string, mac?: string) {
  const nic = (await call('GetVm', { name })).spec?.nics?.find((one) => one.mac === mac);
  if (!nic) throw new Error(`Somebody has removed the NIC ${mac} meanwhile.`);
  return nic;
}

export const nicActions = (name: string, nic: Nic) => ({
  edit: editing(
    nic,
    () => presentNic(name, nic.mac),
    (nic) =>
      action(
        'Edit NIC',
        'UpdateVm',
        { name, changeNics: [{ mac: nic.mac, addresses: nic.addresses, setAddresses: true }] },
        pvc`vm network modify ${name} ${nic.mac}`,
        {
          current: { changeNics: [nic] },
          fields: [
            text('changeNics.0.network', 'Network', '--network', { choices: networkChoices }),
            text('changeNics.0.bridge', 'Or a bridge of the hosts', '--bridge'),
            check('changeNics.0.linkDown', 'Link is down', (down) => ['--link', down ? 'down' : 'up']),
            check('changeNics.0.trusted', 'Allow any source address', (any) => ['--spoof-check', any ? 'off' : 'on']),
            ...rates('changeNics.0', nic),
            text('changeNics.0.model', 'Model', '--model', models),
            list(
              'changeNics.0.addresses',
              'Additional IP addresses',
              (typed) => (typed ? items(typed).flatMap((one) => ['--address', one]) : ['--no-addresses']),
              advanced,
            ),
          ],
        },
      ),
  ),
  remove: action(
    'Remove NIC',
    'UpdateVm',
    { name, removeNics: [nic.mac ?? ''] },
    pvc`vm network remove ${name} ${nic.mac}`,
    { confirm: `${name} loses the NIC ${nic.mac} and its connections.` },
  ),
});
