// The sizes of all volumes as one bar, with a block for each VM.
import type { Volume } from '../api/schema';
import { vmsWithVolume, volumes } from '../state/store';
import { bytes, count, nameOf, sum } from '../text/format';
import { Panel } from './layout';

const BLOCKS = 12;
const UNUSED = '/storage/volumes?q=unused';
const sizeOf = (list: Volume[]) => sum(list, (volume) => volume.status?.sizeBytes);

export function SpaceMap() {
  const byVm = new Map<string, number>();
  const unused: Volume[] = [];
  for (const volume of volumes.all.filter((one) => !one.spec?.image)) {
    const [vm] = vmsWithVolume(nameOf(volume)).map(nameOf);
    if (vm) byVm.set(vm, (byVm.get(vm) ?? 0) + sizeOf([volume]));
    else unused.push(volume);
  }
  const ranked = [...byVm]
    .map(([label, size]) => ({ label, size, href: `/vms/${label}/disks` }))
    .sort((a, b) => b.size - a.size);
  const blocks = [
    ...ranked.slice(0, BLOCKS),
    { label: 'other VMs', size: sum(ranked.slice(BLOCKS), (one) => one.size), href: '/storage/volumes' },
    { label: 'images', size: sizeOf(volumes.all.filter((one) => one.spec?.image)), href: '/images' },
    { label: 'unused', size: sizeOf(unused), href: UNUSED },
  ].filter((block) => block.size);
  if (!blocks.length) return null;
  return (
    <Panel title="Space usage">
      <div class="in field">
        <div class="strip" aria-hidden="true">
          {blocks.map(({ label, size, href }) => (
            <a
              class={href === UNUSED ? 'block tone-warn' : 'block'}
              tabIndex={-1}
              href={href}
              style={{ flexGrow: size }}
              title={`${label}: ${bytes(size)}`}
            >
              <span>
                {label} {bytes(size)}
              </span>
            </a>
          ))}
        </div>
        <p class="quiet">
          By provisioned size, without snapshots. Volumes may occupy less.{' '}
          {unused.length > 0 && (
            <>
              Unused: <a href={UNUSED}>{count(unused.length, 'volume')}</a> with {bytes(sizeOf(unused))}.
            </>
          )}
        </p>
      </div>
    </Panel>
  );
}
