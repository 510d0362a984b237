// Who has access to the cluster.

import { accessActions, certificateActions, revokeToken, userActions } from '../actions/access';
import { holders, rollAuthority, STEPS } from '../actions/authority';
import { Button, Buttons } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { Commands, Facts, Panel } from '../parts/layout';
import { Table } from '../parts/table';
import { useQuery } from '../state/query';
import { dateTime, milliseconds, nameOf, word } from '../text/format';

export const Users = () => (
  <>
    <Panel title="Users" tools={<Button action={accessActions.addUser} />}>
      <Loaded query={useQuery('ListUsers', {})}>
        {({ users }) => (
          <Table
            rows={users}
            id={nameOf}
            empty="There are no users yet. Add one for each person, so that the audit log shows who did what."
            actions={userActions}
            columns={(column) => ({
              Name: nameOf,
              Role: (user) => word(user.role, 'ROLE'),
              State: column.state((user) =>
                user.disabled ? { text: 'disabled', tone: 'off' } : { text: 'enabled', tone: 'ok' },
              ),
              Created: column.time((user) => user.meta?.createTime),
              Description: column.long((user) => user.description),
            })}
          />
        )}
      </Loaded>
    </Panel>
    <Commands lines={['pvc user list']} />
  </>
);

export const Tokens = () => (
  <>
    <Panel title="Tokens" tools={<Buttons actions={[accessActions.apiToken, accessActions.joinToken]} />}>
      <Loaded query={useQuery('ListTokens', {})}>
        {({ tokens }) => (
          <Table
            rows={tokens}
            id={nameOf}
            empty="There are no tokens."
            actions={(token) => [revokeToken(nameOf(token))]}
            columns={(column) => ({
              Name: nameOf,
              Kind: (token) =>
                token.user || token.identity
                  ? `session of ${token.user || token.identity}`
                  : word(token.kind, 'TOKEN_KIND'),
              Role: (token) => word(token.role, 'ROLE'),
              Expires: column.time((token) => token.expireTime),
              'Created by': (token) => token.createdBy,
              Description: column.long((token) => (token.usedBy ? `used by ${token.usedBy}` : token.description)),
            })}
          />
        )}
      </Loaded>
    </Panel>
    <Commands lines={['pvc token list']} />
  </>
);

export function Certificates() {
  const authority = useQuery('GetAuthority', {});
  return (
    <>
      <Panel title="Certificates" tools={<Button action={accessActions.certificate} />}>
        <Loaded query={useQuery('ListCertificates', {}, 15)}>
          {({ certificates }) => (
            <Table
              rows={certificates}
              id={(one) => one.serial || one.identity}
              empty="There are no certificates."
              actions={certificateActions}
              columns={(column) => ({
                Identity: (one) => one.identity,
                State: column.state((one) =>
                  one.revokeTime || milliseconds(one.expireTime) < Date.now()
                    ? { text: one.revokeTime ? 'revoked' : 'expired', tone: 'off' }
                    : { text: 'valid', tone: 'ok' },
                ),
                Expires: column.time((one) => one.expireTime),
                'Created by': (one) => one.createdBy,
                Serial: column.mono((one) => one.serial),
              })}
            />
          )}
        </Loaded>
      </Panel>
      <Panel title="Certificate authority" tools={authority.data && <Button action={rollAuthority(authority.data)} />}>
        <Loaded query={authority}>
          {({ root, expireTime, step, waitsFor, ending }) => (
            <Facts
              of={{
                Fingerprint: root,
                Expires: dateTime(expireTime),
                'Rotation step': step && STEPS[step],
                'Waiting for': waitsFor?.join('; '),
                'Not renewed yet': holders(ending),
              }}
            />
          )}
        </Loaded>
      </Panel>
      <Commands lines={['pvc certificate list', 'pvc cluster ca status']} />
    </>
  );
}
