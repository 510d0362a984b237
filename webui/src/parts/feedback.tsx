// Shows commands to copy, errors, and data that is still loading.
import type { ComponentChildren } from 'preact';
import { useState } from 'preact/hooks';
import { ApiError } from '../api/error';
import type { Query } from '../state/query';
import { Icon } from './icon';

export function Command({ text }: { text: string }) {
  const [copied, setCopied] = useState('');
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => setCopied('Copied'),
      () => setCopied('Not allowed'),
    );
  return (
    <div class="command">
      <code tabIndex={text.length > 200 ? 0 : undefined}>{text}</code>
      {navigator.clipboard && (
        <button type="button" class="plain" aria-label={copied || 'Copy'} onClick={copy} onBlur={() => setCopied('')}>
          {copied || <Icon name="copy" />}
        </button>
      )}
    </div>
  );
}

/** Advice from the cluster: a command, or a sentence with commands in backticks. */
export function Help({ text }: { text?: string }) {
  if (!text) return null;
  if (/^pvc[\w ./=-]*$/.test(text)) return <Command text={text} />;
  return <p class="quiet">{text.split('`').map((part, index) => (index % 2 ? <code>{part}</code> : part))}</p>;
}

export function Problem({ error }: { error?: Error }) {
  if (!error) return null;
  const refusal = error instanceof ApiError ? error : undefined;
  return (
    <div class="problem" role="alert">
      <p>
        {error.message} {refusal?.reason && <code class="small">[{refusal.reason}]</code>}
      </p>
      <Help text={refusal?.help} />
    </div>
  );
}

export function Loaded<T>({
  query: { data, error, note },
  children,
}: {
  query: Query<T>;
  children: (data: T) => ComponentChildren;
}) {
  return (
    <>
      {error && (
        <p class="in warn">
          {data ? 'Not up to date' : 'Not available'}: {error.message}
        </p>
      )}
      {data
        ? children(data)
        : !error && (
            <p class="in faint" aria-busy={!note}>
              {note ?? 'Loading…'}
            </p>
          )}
    </>
  );
}
