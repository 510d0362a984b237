// The one dialog for all actions: the form, the confirmation, the equal command, and the result or error.

import { signal } from '@preact/signals';
import { useEffect, useMemo, useState } from 'preact/hooks';
import type { Action, Result } from '../actions/action';
import { NO_FLAG, text } from '../actions/field';
import { buildCommand, initialValues } from '../actions/form';
import { PartialFailure, perform } from '../actions/perform';
import { denied } from '../actions/permission';
import { asError } from '../api/error';
import { go } from '../state/route';
import { leaderMissing } from '../state/store';
import { Command, Problem } from './feedback';
import { Input, Inputs } from './input';
import { Modal } from './modal';

interface Outcome {
  error?: Error;
  result?: Result;
}

const opened = signal<{ action: Action; outcome: Outcome; id: symbol } | undefined>(undefined);
const open = (action: Action, outcome: Outcome = {}) => {
  opened.value = { action, outcome, id: Symbol() };
};
const close = () => {
  opened.value = undefined;
};

export const obstacleOf = (action: Action) =>
  denied(action) || (leaderMissing.value && 'The cluster has no leader.') || action.obstacle || undefined;

/** Opens the action's form. If there is nothing to ask, carries it out. */
export async function begin(action: Action) {
  if (action.prepare && !obstacleOf(action))
    return open(await action.prepare().catch((error) => ({ ...action, obstacle: asError(error).message })));
  if (action.fields?.length || action.confirm || obstacleOf(action)) return open(action);
  try {
    const answer = await perform(action, { values: {}, progress() {} });
    if (action.result) open(action, { result: action.result(answer) });
  } catch (error) {
    open(action, { error: asError(error) });
  }
}

function Preview({ load }: { load: () => Promise<string[]> }) {
  const [lines, setLines] = useState(['Planning…']);
  useEffect(() => {
    load().then(setLines, (error) => setLines([asError(error).message]));
  }, [load]);
  return (
    <pre class="text" tabIndex={0}>
      {lines.join('\n') || 'No VM has to move.'}
    </pre>
  );
}

function Form({ action, first }: { action: Action; first: Outcome }) {
  const [values, setValues] = useState(() => initialValues(action));
  const [files, setFiles] = useState<File[]>([]);
  const [typed, setTyped] = useState('');
  const [progress, setProgress] = useState('');
  const [{ error, result }, setOutcome] = useState(first);
  const closed = useMemo(() => new AbortController(), []);
  useEffect(() => () => closed.abort(), []);
  // Some actions have several steps, which end with the page.
  useEffect(() => {
    if (!progress || !action.run) return;
    const ask = (event: Event) => event.preventDefault();
    addEventListener('beforeunload', ask);
    return () => removeEventListener('beforeunload', ask);
  }, [Boolean(progress)]);
  const obstacle = obstacleOf(action);
  const blocked = Boolean(obstacle || progress) || typed.trim() !== (action.typed ?? '');
  // A second try leaves out the objects for which it has worked.
  const [names, setNames] = useState(action.names);

  async function submit(event: Event) {
    event.preventDefault();
    if (blocked) return;
    setProgress('Working…');
    setOutcome({});
    try {
      const answer = await perform(
        { ...action, names },
        { values, files, progress: setProgress, signal: closed.signal },
      );
      if (closed.signal.aborted) return;
      if (action.result) setOutcome({ result: action.result(answer) });
      else close();
      if (action.next) go(action.next(values, answer));
    } catch (thrown) {
      if (thrown instanceof PartialFailure) setNames([...thrown.errors.keys()]);
      setOutcome({ error: asError(thrown) });
    }
    setProgress('');
  }

  const inputs = (advanced: boolean) => (
    <Inputs
      fields={(action.fields ?? []).filter((field) => Boolean(field.advanced) === advanced)}
      values={values}
      change={(path, value, chosen) => {
        setValues((old) => ({ ...old, [path]: value }));
        if (chosen) setFiles(chosen);
      }}
    />
  );
  const done = result !== undefined;

  return (
    <form onSubmit={submit}>
      <div class="stack">
        <h2>{action.title ?? action.label}</h2>
        {action.confirm && <p>{action.confirm}</p>}
        {obstacle && <p class="notice">{obstacle}</p>}
        {done ? (
          Object.entries(typeof result === 'string' ? { '': result } : result).map(([heading, content]) => (
            <div class="field">
              {heading && <b>{heading}</b>}
              <Command text={content} />
            </div>
          ))
        ) : (
          <>
            {inputs(false)}
            {action.preview && <Preview load={action.preview} />}
            {action.fields?.some((field) => field.advanced) && (
              <details>
                <summary>More options</summary>
                {inputs(true)}
              </details>
            )}
            {action.typed && (
              <Input
                field={text('confirmation', `Type "${action.typed}" to confirm`, NO_FLAG)}
                value={typed}
                change={setTyped}
              />
            )}
          </>
        )}
      </div>
      <footer class="stack">
        <Problem error={error} />
        {error instanceof PartialFailure && (
          <pre class="text" tabIndex={0}>
            {[...error.errors.values()].map((one) => one.message).join('\n')}
          </pre>
        )}
        <div class="line">
          <span class="grow busy" role="status">
            {progress}
          </span>
          <button type="button" onClick={close}>
            {done || progress ? 'Close' : 'Cancel'}
          </button>
          {!done && (
            <button type="submit" class={action.typed ? 'danger' : 'main'} aria-disabled={blocked}>
              {action.label.startsWith('Edit') ? 'Save' : action.label}
            </button>
          )}
        </div>
        {!done && <Command text={buildCommand(action, values)} />}
      </footer>
    </form>
  );
}

export function ActionDialog() {
  // A form must not survive the end of the session.
  useEffect(() => close, []);
  if (!opened.value) return null;
  const { action, outcome, id } = opened.value;
  return (
    <Modal key={id} label={action.title ?? action.label} close={close}>
      <Form action={action} first={outcome} />
    </Modal>
  );
}
