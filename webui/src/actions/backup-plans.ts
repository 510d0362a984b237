// Actions for backup plans.
import { call } from '../api/call';
import type { BackupPlan, Repository } from '../api/schema';
import { isWritable } from '../model/backups';
import { nameOf } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Values } from './action';
import { criteriaFields } from './backups';
import { editing } from './conflict';
import {
  advanced,
  check,
  type Flag,
  integer,
  items,
  list,
  NO_FLAG,
  required,
  size,
  text,
  time,
  trueFalse,
} from './field';

const KEEP = '7d,4w,12m';
const tagOptions: Flag = (typed) => (typed ? items(typed).flatMap((tag) => ['--tag', tag]) : ['--all']);
const testOption: Flag = (days) => ['--test', Number(days) ? `${days}d` : 'never'];

const repository = (repositories: Repository[], initial?: string) =>
  text('spec.repository', 'Repository', '--to', {
    ...required,
    initial,
    choices: () =>
      repositories.map((one) => ({ value: nameOf(one), obstacle: isWritable(one) ? undefined : 'read-only' })),
  });
const volumes = (flag: Flag) => check('spec.volumes', 'Also images, and volumes that no VM uses', flag);

const settings = (timeZone?: string) => [
  list('spec.tags', 'VMs with these tags', tagOptions, { hint: 'Empty: all VMs.' }),
  text('spec.keep', 'Keep', '--keep', {
    cleared: KEEP,
    hint: `3,24h,7d: the last 3, and one for each of 24 hours and 7 days. Also w, m and y. Default: ${KEEP}.`,
  }),
  text('spec.at', 'Time of day', '--at', { initial: '02:00', cleared: '02:00' }),
  text('spec.timeZone', 'Time zone', '--time-zone', { initial: timeZone, cleared: 'UTC' }),
  time('spec.everySeconds', 'Interval', '--every', { empty: 0, cleared: '1d', hint: '1m to 1d. Default: 1d.' }),
  integer('spec.testDays', 'Days between restore tests', testOption, { empty: 0, hint: 'Empty: no tests.' }),
  text('spec.copyTo', 'Copy to repository', '--copy-to', { ...advanced, cleared: '', hint: 'After each run.' }),
  text('spec.copyKeep', 'Retention of the copies', '--copy-keep', {
    ...advanced,
    cleared: '',
    hint: 'Empty: the same.',
  }),
  list('spec.days', 'Days', '--days', { ...advanced, cleared: 'all', hint: 'Such as sat,sun. Empty: every day.' }),
  size('spec.rateBytes', 'Rate limit', '--rate', {
    ...advanced,
    empty: '0',
    hint: 'Per backup and second, such as 200M.',
  }),
  ...criteriaFields('spec.testCriteria', '--test-', advanced),
];

function addCommand({ name = '', 'spec.tags': tags = '', 'spec.volumes': volumes }: Values) {
  // Without --volumes, a plan covers them unless it has tags.
  const isDefault = Boolean(volumes) === !tags.trim();
  return pvc`backup plan add ${name.trim() || 'NAME'} ${isDefault ? [] : ['--volumes', String(Boolean(volumes))]}`;
}

export function addPlan(repositories: Repository[]) {
  const [first] = repositories.filter(isWritable);
  return action('Add plan', 'CreateBackupPlan', { spec: { volumes: true } }, addCommand, {
    obstacle: !first && 'There is no repository to write to.',
    fields: [
      text('name', 'Name', NO_FLAG, required),
      repository(repositories, first && nameOf(first)),
      ...settings(Intl.DateTimeFormat().resolvedOptions().timeZone),
      volumes(NO_FLAG),
    ],
    next: () => '/backups/plans',
  });
}

export function planActions(plan: BackupPlan, repositories: Repository[]) {
  const name = nameOf(plan);
  const { spec } = plan;
  const request = { name, spec, expectedRevision: plan.meta?.revision };
  const paused = !spec?.paused;
  return {
    run: action('Run now', 'RunBackupPlan', { name }, pvc`backup plan run ${name}`, {
      confirm: `Everything that ${name} covers is backed up now.`,
      obstacle: spec?.paused && 'The plan is paused.',
      next: () => '/backups',
    }),
    edit: editing(
      plan,
      () => call('GetBackupPlan', { name }),
      ({ spec, meta }) =>
        action(
          'Edit plan',
          'UpdateBackupPlan',
          { name, spec, expectedRevision: meta?.revision },
          pvc`backup plan modify ${name}`,
          {
            title: `Edit ${name}`,
            fields: [repository(repositories), ...settings(), volumes(trueFalse('--volumes'))],
          },
        ),
    ),
    pause: action(
      paused ? 'Pause' : 'Resume',
      'UpdateBackupPlan',
      { ...request, spec: { ...spec, paused } },
      pvc`backup plan modify ${name} --paused ${String(paused)}`,
      { confirm: paused ? `${name} starts no backups until it is resumed.` : `${name} starts backups again.` },
    ),
    remove: action('Remove', 'DeleteBackupPlan', { name }, pvc`backup plan remove ${name}`, {
      confirm: `The plan ${name} is removed. Its backups stay.`,
    }),
  };
}
