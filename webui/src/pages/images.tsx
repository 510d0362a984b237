// Images and profiles, from which VMs are created.
import { createProfile, createVm, profileActions } from '../actions/vm-create';
import { createImage, volumeActions } from '../actions/volumes';
import type { Volume } from '../api/schema';
import { Button, Buttons } from '../parts/buttons';
import { Commands, Heading, Panel } from '../parts/layout';
import { Table } from '../parts/table';
import { profiles, volumes } from '../state/store';
import { mebibytes, nameOf } from '../text/format';
import { volumeColumns } from './volumes';

function imageActions(image: Volume) {
  const { rename, download, remove } = volumeActions(image);
  return [
    createVm({ [image.status?.imported?.format === 'iso' ? 'cd' : 'image']: nameOf(image) }),
    rename,
    download,
    remove,
  ];
}

export const ImagesPage = () => (
  <>
    <Heading
      title="Images and profiles"
      about="A new VM gets a copy of an image as its disk, and its settings from a profile."
    >
      <Button action={createVm()} look="main" />
    </Heading>
    <Panel title="Images" tools={<Buttons actions={createImage} />}>
      <Table
        rows={volumes.all.filter((volume) => volume.spec?.image)}
        id={nameOf}
        empty="There are no images yet. Add a cloud image or an installation CD."
        actions={imageActions}
        columns={(column) => ({
          ...volumeColumns(column),
          Format: (image) => image.status?.imported?.format,
          Added: column.time((image) => image.meta?.createTime),
          Note: column.long((image) => image.status?.reason || image.spec?.import?.url),
        })}
      />
    </Panel>
    <Panel title="Profiles" tools={<Button action={createProfile} />}>
      <Table
        rows={profiles.all}
        id={nameOf}
        empty="There are no profiles yet."
        actions={profileActions}
        columns={(column) => ({
          Name: nameOf,
          vCPUs: column.amount(({ spec }) => spec?.vm?.vcpus || undefined),
          Memory: column.amount(({ spec }) => Number(spec?.vm?.memoryMib) || undefined, mebibytes),
          Image: ({ spec }) => spec?.vm?.disks?.[0]?.image,
          Variables: ({ spec }) => [...(spec?.required ?? []), ...Object.keys(spec?.variables ?? {})].join(', '),
          Description: column.long(({ spec }) => spec?.description),
        })}
      />
    </Panel>
    <Commands lines={['pvc image list', 'pvc profile list']} />
  </>
);
