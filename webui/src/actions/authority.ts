// Replaces the root of the cluster's CA. The cluster takes each step only when it is asked to.
import { call, patiently } from '../api/call';
import type { Authority, Certificate, RollAuthorityRequest } from '../api/schema';
import { pause } from '../api/streams';
import { some } from '../text/format';
import { pvc } from '../text/shell';
import { action, type Context } from './action';

export const STEPS: Record<string, string> = {
  AUTHORITY_STEP_TRUST: '1 of 3: the hosts learn the new root',
  AUTHORITY_STEP_SIGN: '2 of 3: certificates are renewed',
  AUTHORITY_STEP_END: '3 of 3: the hosts forget the old root',
};

export const holders = (certificates: Certificate[] = []) =>
  some([...new Set(certificates.map((one) => one.identity ?? ''))], 20);

/** The next step would make certificates invalid. */
const needsConsent = ({ step, waitsFor, ending }: Authority) =>
  step === 'AUTHORITY_STEP_SIGN' && !waitsFor?.length && Boolean(ending?.length);

async function roll(request: RollAuthorityRequest, { progress, signal }: Context): Promise<Authority> {
  let now = await call('RollAuthority', request);
  while (STEPS[now.step ?? ''] && (request.end || !needsConsent(now))) {
    progress([`Step ${STEPS[now.step ?? '']}`, ...(now.waitsFor ?? []).slice(0, 1)].join('; '));
    await pause(1000);
    now = await patiently(() => call('RollAuthority', { end: request.end }), signal);
  }
  return now;
}

export function rollAuthority(authority: Authority) {
  const command = pvc`cluster ca roll`;
  if (needsConsent(authority)) {
    return action('Remove the old root', 'RollAuthority', { end: true }, command, {
      confirm: `This locks out ${holders(authority.ending)}. They can avoid that by "pvc certificate renew" before. Passwords and tokens stay valid.`,
      obstacle:
        authority.ending?.some((one) => one.identity?.startsWith('service/')) &&
        'A service has not renewed its certificate yet, and it may serve this page. Wait a minute. If it no longer exists, revoke its certificate.',
      typed: 'remove',
      run: roll,
    });
  }
  const begin = !STEPS[authority.step ?? ''];
  return action(begin ? 'Replace the root' : 'Continue replacing the root', 'RollAuthority', { begin }, command, {
    confirm:
      'All hosts get certificates from a new root. No VM stops. It pauses if you close this dialog, and before anybody is locked out.',
    run: roll,
  });
}
