// The steps from an empty cluster to a VM that can be reached.
import type { ComponentChildren } from 'preact';
import { createNetwork } from '../actions/networks';
import { storageActions } from '../actions/storage';
import { createVm } from '../actions/vm-create';
import { createImage } from '../actions/volumes';
import type { Vm } from '../api/schema';
import { volumeState } from '../model/states';
import { useQuery } from '../state/query';
import { networkName, networks, vms, volumes } from '../state/store';
import { nameOf, some } from '../text/format';
import { Button, Buttons } from './buttons';
import { State } from './icon';
import { Panel } from './layout';

const isManagement = (network?: string) => Boolean(networks.get(network)?.spec?.managed?.management);
/** The cluster's own VMs for the API do not count. */
const isOwn = (vm: Vm) => vm.spec?.nics?.some((nic) => isManagement(nic.network));
export const hasNoVm = () => vms.all.every(isOwn);

function Step({
  title,
  has,
  text,
  children,
}: {
  title: string;
  has: string[];
  text: string;
  children: ComponentChildren;
}) {
  return (
    <li class="step">
      <b>
        <State text={title} tone={has.length ? 'ok' : 'off'} />
      </b>
      <span class="quiet">{has.length ? `Done: ${some(has)}` : text}</span>
      <span class="line wrap">{!has.length && children}</span>
    </li>
  );
}

export function FirstVm() {
  const { pools = [] } = useQuery('GetStorage', {}, 15).data ?? {};
  const images = volumes.all.filter((volume) => volume.spec?.image);
  const coming = images.find((image) => volumeState(image).tone === 'busy');
  return (
    <Panel title="Your first VM">
      <ol class="in">
        <Step
          title="Storage"
          has={[...new Set(pools.map((pool) => pool.name ?? ''))]}
          text="Disks need a pool: a directory, LVM or Ceph."
        >
          <Button action={storageActions.addPool} />
          <a class="button" href="/storage/ceph">
            Ceph
          </a>
        </Step>
        <Step
          title="Network"
          has={networks.all.map(nameOf).flatMap((name) => (isManagement(name) ? [] : networkName(name)))}
          text="The proposed one has DHCP and DNS, and reaches the outside through NAT."
        >
          <Buttons actions={createNetwork} />
        </Step>
        <Step
          title="Image"
          has={images.filter((image) => volumeState(image).tone === 'ok').map(nameOf)}
          text={coming ? `${nameOf(coming)} is being added.` : 'A cloud image, or an installation CD.'}
        >
          <Buttons actions={createImage} />
        </Step>
        <Step
          title="VM"
          has={[]}
          text="Give it your public SSH key. Its page shows its address, and forwards a port to it."
        >
          <Button action={createVm()} look="main" />
        </Step>
      </ol>
    </Panel>
  );
}
