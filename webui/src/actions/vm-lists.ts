// The profiles, disks and NICs in the form for a new VM. Filling one field shows the field for the next.

import type { Disk, VmSpec } from '../api/schema';
import { networks, profiles, volumes } from '../state/store';
import { nameOf } from '../text/format';
import { parseSize } from '../text/units';
import type { Values } from './action';
import { imageChoices, networkChoices, poolChoices, profileChoices } from './choices';
import { NO_FLAG, size, text } from './field';

const PLACES = Array.from({ length: 16 }, (_, index) => index + 1);
const numbered = (label: string, place: number) => (place > 1 ? `${label} ${place}` : label);
const previous = (path: string, place: number) => (place > 1 ? [`${path}${place - 1}`] : undefined);
const filled = (values: Values, path: string) => PLACES.flatMap((place) => values[`${path}${place}`] || []);

export const chosenProfiles = (values: Values) => filled(values, '_profile');
export const chosenNics = (values: Values) => filled(values, '_network').map((network) => ({ network }));

/** What the chosen profiles bring. */
export const inherited = (values: Values): VmSpec[] =>
  chosenProfiles(values).map((name) => profiles.get(name)?.spec?.vm ?? {});

const only = (names: string[]) => (names.length === 1 ? names.join() : '');

/** For a new VM: the network and the image if there is only one, and a disk for an installation from a CD. */
export const PROPOSALS: Record<string, (values: Values) => string> = {
  _network1: (values) =>
    inherited(values).some((spec) => spec.nics?.length)
      ? ''
      : only(networks.all.filter((network) => !network.spec?.managed?.management).map(nameOf)),
  _image: (values) =>
    values._cd || inherited(values).some((spec) => spec.disks?.length || spec.boot?.kernel)
      ? ''
      : only(imageChoices(false)().flatMap(({ value, obstacle }) => (obstacle ? [] : value))),
  _size1: (values) =>
    values._cd && !values._image && !inherited(values).some((spec) => spec.disks?.length) ? '20G' : '',
};

export const profileFields = (initial?: string) =>
  PLACES.map((place) =>
    text(`_profile${place}`, numbered('Profile', place), '--profile', {
      choices: profileChoices,
      after: previous('_profile', place),
      ...(place > 1 ? { hint: 'It overrides those before it.' } : { initial }),
    }),
  );

export const nicFields = (hint?: string) =>
  PLACES.map((place) =>
    text(`_network${place}`, numbered('Network', place), (network) => ['--nic', `network=${network}`], {
      choices: networkChoices,
      after: previous('_network', place),
      group: 'nics',
      refusals: new RegExp(`^nics\\.${place - 1}\\.`),
      hint: place > 1 ? undefined : hint,
    }),
  );

function diskFields(place: number) {
  const disk = numbered('Disk', place);
  const options = { group: 'disks', after: place === 2 ? ['_size1', '_image'] : previous('_size', place) };
  return [
    size(`_size${place}`, `${disk} size`, NO_FLAG, {
      ...options,
      refusals: new RegExp(`^disks\\.${place - 1}\\.createBytes`),
      hint: place > 1 ? undefined : 'Such as 20G. Without an image, the disk is blank.',
    }),
    text(`_pool${place}`, `${disk} pool`, NO_FLAG, { ...options, choices: poolChoices }),
  ];
}

export const deviceFields = (image?: string, cd?: string) => [
  text('_cd', 'CD', '--cdrom', { choices: imageChoices(true), initial: cd, group: 'disks' }),
  text('_image', 'Image', '--image', { choices: imageChoices(false), initial: image, group: 'disks' }),
  ...PLACES.flatMap(diskFields),
  ...nicFields('Disks and networks chosen here replace those of the profiles.'),
];

export const volumeName = (vm: string, place: number) => (place > 1 ? `${vm}-disk${place}` : `${vm}-root`);

const chosenDisks = (vm: string, values: Values) =>
  PLACES.map((place) => ({
    volume: volumeName(vm, place),
    image: place > 1 ? undefined : values._image,
    size: values[`_size${place}`]?.trim(),
    pool: values[`_pool${place}`],
  })).filter((disk) => disk.image || disk.size);

/** The cluster would give such a disk the existing volume, with its data. */
export function refuseExisting(disks: Disk[] = [], advice: string) {
  const taken = disks.find(({ volume, createBytes }) => createBytes && volumes.get(volume));
  if (taken) throw new Error(`The volume ${taken.volume} exists already, so the disk would not be blank. ${advice}`);
}

export function withDevices(spec: VmSpec | undefined, vm: string, values: Values): VmSpec {
  const disks = chosenDisks(vm, values).map(
    ({ size, ...disk }): Disk => ({ ...disk, createBytes: size ? String(parseSize(size)) : undefined }),
  );
  if (values._cd) disks.push({ volume: values._cd, cdrom: true, readOnly: true });
  // cloud-init in an image reads the VM's name from the seed disk.
  return { cloudInit: values._image ? {} : undefined, ...spec, disks, nics: chosenNics(values) };
}

export const diskOptions = (vm: string, values: Values) =>
  chosenDisks(vm, values).flatMap(({ volume, image, size, pool }) =>
    image
      ? [...(size ? ['--size', size] : []), ...(pool ? ['--pool', pool] : [])]
      : ['--disk', `${volume}:${size}${pool ? `,pool=${pool}` : ''}`],
  );
