// VMs with the small guest system.
import { join } from 'node:path';
import { BOOT, type Cluster, run } from './cluster';

/** `options` are those of `pvc vm create`. */
export function startGuest(cluster: Cluster, name: string, options: string, kernelWords = '') {
  const boot = [
    '--kernel',
    BOOT.kernel,
    '--initrd',
    BOOT.initrd,
    '--cmdline',
    `${BOOT.cmdline} pvc.name=${name} ${kernelWords}`.trim(),
  ];
  return cluster.pvc('vm', 'create', name, '--vcpus', '1', '--start', ...boot, ...options.split(' '));
}

/** The guest has no users, so its chpasswd only prints what it gets. */
const ADD_AGENT = `set -e
mkdir agent && cd agent
apt-get download qemu-guest-agent
dpkg-deb --extract ./*.deb package
mkdir -p new/agent new/etc new/root new/bin
cp package/usr/sbin/qemu-ga $(ldd package/usr/sbin/qemu-ga | grep -o '/[^ ]*') new/agent
cd new
echo 'root:x:0:0::/root:/bin/sh' >etc/passwd
printf '#!/bin/sh\\necho "chpasswd $(cat)" >/dev/console\\n' >bin/chpasswd
cat >agent/init <<'END'
#!/bin/busybox sh
export PATH=/bin
: >/dev/null
while sleep 1; do /agent/ld-* --library-path /agent /agent/qemu-ga --statedir /tmp --path /dev/vport*p1; done &
exec /init
END
chmod +x agent/init bin/chpasswd
find . | bsdcpio -o -H newc >>"$1"`;

/** Adds Debian's qemu-guest-agent to the guest. Returns the word for the kernel that starts it. */
export async function addAgent({ folder, state }: Cluster): Promise<string> {
  await run('sh', ['-c', ADD_AGENT, 'sh', join(state, 'shared/guest/initramfs.cpio')], { cwd: folder });
  return 'rdinit=/agent/init';
}
