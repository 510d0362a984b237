// Icons, and states shown as a shape with a word.
import type { Condition } from '../model/states';

const PATHS = {
  overview: 'M2 3h7v1H2zM12 3h2v1h-2zM2 7.5h2v1H2zM7 7.5h7v1H7zM2 12h5v1H2zM10 12h4v1h-4z',
  vms: 'M2 2h7.5v7.5H2zM6.5 12v2H14V6.5h-2',
  nodes: 'M2 2.5h12V7H2zM2 9h12v4.5H2zM4 4.75h2M4 11.25h2',
  networks: 'M8 5v3M3.5 11V8h9v3M6 1.5h4V5H6zM1.5 11h4v3.5h-4zM10.5 11h4v3.5h-4z',
  storage: 'M2 3h12v10H2zM2 6.3h12M2 9.6h12',
  backups: 'M1.5 2.5h13v3h-13zM2.5 5.5v8h11v-8M6 8.5h4',
  images: 'M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2M7 7h2v2H7z',
  rules: 'M1.5 6h4v4h-4zM10.5 6h4v4h-4zM8 2v12',
  tasks: 'M2 3.5h2M2 8h2M2 12.5h2M6.5 3.5H14M6.5 8H14M6.5 12.5h5',
  reports: 'M3 2h10v12H3zM6 11V8M10 11V5',
  cluster: 'M2 2h4.5v4.5H2zM9.5 2H14v4.5H9.5zM5.5 10h5v4h-5zM4 6.5V8h8V6.5M8 8v2',
  manual: 'M8 4v9.5M8 4C6.5 2.8 4 2.5 1.5 3v9.5C4 12 6.5 12.3 8 13.5c1.5-1.2 4-1.5 6.5-1V3C12 2.5 9.5 2.8 8 4',
  search: 'M7 2.7a4.3 4.3 0 1 0 0 8.6 4.3 4.3 0 0 0 0-8.6M10.3 10.3 14 14',
  more: 'M2.5 7.5h1v1h-1zM7.5 7.5h1v1h-1zM12.5 7.5h1v1h-1z',
  copy: 'M6 6h7v7H6zM3 10V3h7',
  ok: 'M4.5 4.5h7v7h-7z',
  off: 'M4.5 4.5h7v7h-7z',
  busy: 'M5 4l7 4-7 4z',
  warn: 'M8 3.5l4.8 8.5H3.2z',
  bad: 'M4 4l8 8M12 4l-8 8',
};
export type IconName = keyof typeof PATHS;

export const Icon = ({ name }: { name: IconName }) => (
  <svg
    width="16"
    height="16"
    aria-hidden="true"
    fill={name === 'ok' || name === 'busy' ? 'currentColor' : 'none'}
    stroke="currentColor"
    stroke-width={name === 'bad' ? 2 : 1.4}
  >
    <path d={PATHS[name]} />
  </svg>
);

export const Logo = () => (
  <svg width="22" height="18" aria-hidden="true" fill="currentColor">
    <path d="M0 0h13v5H0zM15 0h7v5h-7zM0 6.5h6v5H0zM8 6.5h14v5H8zM0 13h10v5H0zM12 13h10v5H12z" />
  </svg>
);

export const State = ({ text, tone }: Condition) => (
  <span class={`state ${tone}`}>
    <Icon name={tone} />
    {text}
  </span>
);
