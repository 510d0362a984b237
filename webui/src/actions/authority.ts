// Rotates the cluster's CA. The cluster takes the steps, and waits for consent before it locks anybody out.
import type { Authority, Certificate } from '../api/schema';
import { some } from '../text/format';
import { pvc } from '../text/shell';
import { action } from './action';

export const STEPS: Record<string, string> = {
  AUTHORITY_STEP_TRUST: '1 of 3: the hosts trust the new root CA',
  AUTHORITY_STEP_SIGN: '2 of 3: certificates are renewed',
  AUTHORITY_STEP_END: '3 of 3: the hosts stop trusting the old root CA',
};

export const holders = (certificates: Certificate[] = []) =>
  some([...new Set(certificates.map((one) => one.identity ?? ''))], 20);

export function rollAuthority({ step, waitsFor, ending = [] }: Authority) {
  const command = pvc`cluster ca rotate`;
  if (step === 'AUTHORITY_STEP_SIGN' && !waitsFor?.length) {
    return action('Remove the old root CA', 'RollAuthority', { end: true }, command, {
      confirm: ending.length
        ? `This locks out ${holders(ending)}. They can avoid that by running "pvc certificate renew" first. Passwords and tokens stay valid.`
        : 'All known certificates are renewed.',
      obstacle:
        ending.some((one) => one.identity?.startsWith('service/')) &&
        'A service has not renewed its certificate yet, and it may serve this page. Wait a minute. If it no longer exists, revoke its certificate.',
      typed: 'remove',
    });
  }
  return action('Rotate the root CA', 'RollAuthority', { begin: true }, command, {
    confirm: 'All hosts get certificates from a new root. No VM stops. It pauses before anybody is locked out.',
    obstacle: Boolean(STEPS[step ?? '']) && 'The root is being rotated.',
  });
}
