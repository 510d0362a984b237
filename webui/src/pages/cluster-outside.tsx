// The servers outside that the cluster talks to: those of notifiers, and the OpenID provider.
import { addNotifier, notifierActions } from '../actions/notifiers';
import { removeProvider, setProvider } from '../actions/provider';
import { hasStatus } from '../api/error';
import type { Notifier } from '../api/schema';
import type { Condition } from '../model/states';
import { Button, Buttons } from '../parts/buttons';
import { Loaded } from '../parts/feedback';
import { Commands, Facts, Panel } from '../parts/layout';
import { Table } from '../parts/table';
import { useQuery } from '../state/query';
import { nameOf, word } from '../text/format';

function notifierState({ status }: Notifier): Condition {
  if (status?.problem) return { text: 'failing', tone: 'bad' };
  return status?.queue?.length
    ? { text: `${status.queue.length} queued`, tone: 'busy' }
    : { text: 'ready', tone: 'ok' };
}

export const Notifications = () => (
  <>
    <Panel title="Notifiers" tools={<Buttons actions={addNotifier} />}>
      <Loaded query={useQuery('ListNotifiers', {})}>
        {({ notifiers }) => (
          <Table
            rows={notifiers}
            id={nameOf}
            empty="There are no notifiers, so nobody is notified of faults or failed hosts."
            actions={notifierActions}
            columns={(column) => ({
              Name: nameOf,
              State: column.state(notifierState),
              Kind: ({ spec }) => word(spec?.kind, 'NOTIFIER_KIND'),
              'Minimum severity': ({ spec }) => word(spec?.severity, 'SEVERITY'),
              Server: ({ spec }) => spec?.url,
              Recipients: column.long(({ spec }) => spec?.to?.join(', ')),
              'Last delivery': column.time(({ status }) => status?.deliverTime),
              Problem: { value: ({ status }) => status?.problem, look: 'long bad' },
            })}
          />
        )}
      </Loaded>
    </Panel>
    <Commands lines={['pvc notify list']} />
  </>
);

export function SingleSignOn() {
  const query = useQuery('GetProvider', {}, 15);
  const redirect = `${location.origin}/`;
  return (
    <>
      {hasStatus(query.error, 404) ? (
        <Panel title="OpenID provider" tools={<Button action={setProvider()} />}>
          <p class="in quiet">
            There is none. Register a client at your provider, with the redirect URI <code>{redirect}</code>. Keep a
            local admin for the day when the provider is down.
          </p>
        </Panel>
      ) : (
        <Panel
          title="OpenID provider"
          tools={query.data && <Buttons actions={[setProvider(query.data.spec), removeProvider]} />}
        >
          <Loaded query={query}>
            {({ spec = {} }) => (
              <Facts
                of={{
                  Issuer: spec.issuer,
                  'Client ID': spec.clientId,
                  'Redirect URI': redirect,
                  'User roles': spec.userRoles?.map(({ user, role }) => `${user}: ${word(role, 'ROLE')}`).join(', '),
                  'Group roles': spec.roles?.map(({ group, role }) => (
                    <p>
                      {group}: {word(role, 'ROLE')}
                    </p>
                  )),
                  Scopes: spec.scopes?.join(', '),
                  'Name claim': spec.nameClaim,
                  'Groups claim': spec.groupsClaim,
                  Userinfo: spec.noUserinfo && 'not used',
                  'Other audiences': spec.audiences?.join(', '),
                  'Private CA': spec.caPem && 'trusted',
                  Proxy: spec.proxy,
                }}
              />
            )}
          </Loaded>
        </Panel>
      )}
      <Commands lines={['pvc cluster oidc info']} />
    </>
  );
}
