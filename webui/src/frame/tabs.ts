// The tabs of all pages, each with more words that find it. A browser test compares them with the pages.

type Tabs = Record<string, string>;

export const SECTION_TABS: Record<string, Tabs> = {
  '/storage': { Pools: 'pool', Volumes: 'volume disks', Ceph: 'osd' },
  '/backups': { Status: '', 'All backups': 'restore files', Plans: 'plan schedule', Repositories: 'repository s3' },
  '/reports': { Activity: 'incidents outages history', Capacity: 'usage failures', Changes: '' },
  '/cluster': {
    Summary: 'members settings voter leader strict roles support bundle report',
    Users: 'user password',
    Tokens: 'token sessions',
    'Single sign-on': 'oidc openid sso provider',
    Certificates: 'certificate ca',
    Notifications: 'notify notifiers mail webhook alerts',
    Audit: 'log',
    Upgrade: 'updates',
    'New hosts': 'enroll join pending',
  },
};

export const OBJECT_TABS = {
  vms: {
    Summary: 'info why',
    Usage: 'charts',
    Disks: 'disk cd',
    NICs: 'network',
    Snapshots: '',
    Backups: 'restore',
    Settings: 'meta notes pending',
    Events: 'history',
    XML: 'dump',
  },
  nodes: { Summary: 'info why', Usage: 'charts', Disks: 'devices', Events: 'history', Log: '' },
  networks: { Summary: 'info', DHCP: 'leases reservations', Firewall: 'acl', NAT: 'forwards', Events: 'history' },
} satisfies Record<string, Tabs>;

/** The first tab has the address of its page. */
export const tabPath = (base: string, label: string, index: number) =>
  index ? `${base}/${label.toLowerCase().replaceAll(' ', '-')}` : base;

export const tabsAt = (base: string, tabs: Tabs) =>
  Object.entries(tabs).map(([label, keywords], index) => ({ label, keywords, path: tabPath(base, label, index) }));
