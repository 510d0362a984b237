// The dialog of an action: the form, the confirmation, the equal command, and the result or error.

import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Action, Result } from '../actions/action';
import { type Clash, Conflict } from '../actions/conflict';
import { type Field, NO_FLAG, text } from '../actions/field';
import { buildCommand, buildRequest, FieldError } from '../actions/form';
import { PartialFailure } from '../actions/perform';
import { obstacleOf } from '../actions/permission';
import { ApiError, asError } from '../api/error';
import { Command, Help, Problem } from './feedback';
import { type FormInput, type Outcome, useInput, useSubmission } from './form-state';
import { Input, Inputs } from './input';
import { Modal } from './modal';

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

/** In milliseconds: a plan waits for a pause in the typing. */
const PLAN_DELAY = 400;

function Plan({ action, input: { values, files } }: { action: Action; input: FormInput }) {
  const [lines, setLines] = useState(['Planning…']);
  useEffect(() => {
    const stop = new AbortController();
    const load = async () => action.plan?.(buildRequest(action, values), { values, files, signal: stop.signal });
    const show = (found: string[] = []) => stop.signal.aborted || setLines(found);
    const timer = setTimeout(() => load().then(show, (error) => show([asError(error).message])), PLAN_DELAY);
    return () => {
      clearTimeout(timer);
      stop.abort();
    };
  }, [values, files]);
  return (
    <pre class="text" tabIndex={0}>
      {lines.join('\n')}
    </pre>
  );
}

const Results = ({ result }: { result: Result }) => (
  <>
    {Object.entries(typeof result === 'string' ? { '': result } : result).map(([heading, content]) => (
      <div class="field">
        {heading && <b>{heading}</b>}
        <Command text={content} />
      </div>
    ))}
  </>
);

function Refusal({ error: { message, cause } }: { error: FieldError }) {
  const refusal = cause instanceof ApiError ? cause : undefined;
  return (
    <div class="bad small" role="alert">
      <p>
        {message} {refusal && <code>[{refusal.reason}]</code>}
      </p>
      <Help text={refusal?.help} />
    </div>
  );
}

function Clashes({ field, clashes, input }: { field: Field; clashes: Clash[]; input: FormInput }) {
  const shown = (value: string) => (field.input === 'checkbox' ? (value ? 'on' : 'off') : value || 'empty');
  return (
    <div class="clash small">
      {clashes.map(({ key, theirs, mine }) => (
        <dl class="facts">
          <dt>{key ? `${key} is now` : 'Is now'}</dt>
          <dd>{shown(theirs)}</dd>
          <dt>Yours</dt>
          <dd>{shown(mine)}</dd>
        </dl>
      ))}
      <button type="button" onClick={() => input.change(field.path, input.base[field.path] ?? '')}>
        {clashes[0]?.key === undefined ? 'Use their value' : 'Discard all my changes'}
      </button>
    </div>
  );
}

function Fields({ action, input, error }: { action: Action; input: FormInput; error?: Error }) {
  const more = useRef<HTMLDetailsElement>(null);
  const { fields = [] } = action;
  const clashes = error instanceof Conflict ? error.rebased.clashes : [];
  const marked = error instanceof FieldError ? [error.path] : clashes.map((clash) => clash.path);
  useLayoutEffect(() => {
    const isRestored = (path: string) => input.isRestored && input.values[path] !== input.base[path];
    if (more.current && fields.some(({ path, advanced }) => advanced && (marked.includes(path) || isRestored(path))))
      more.current.open = true;
    const control = document.getElementById(`field-${marked[0]}`);
    control?.focus();
    control?.parentElement?.scrollIntoView({ block: 'nearest' });
  }, [error]);

  function remark(field: Field) {
    if (!marked.includes(field.path)) return undefined;
    if (error instanceof FieldError) return <Refusal error={error} />;
    return <Clashes field={field} clashes={clashes.filter((clash) => clash.path === field.path)} input={input} />;
  }
  const inputs = (advanced: boolean) => (
    <Inputs
      fields={fields.filter((field) => Boolean(field.advanced) === advanced)}
      values={input.values}
      files={input.files}
      change={input.change}
      remark={remark}
    />
  );
  const lacksFile = action.fields?.some(({ input = '' }) => input.startsWith('file')) && !input.files?.length;
  return (
    <>
      {input.isRestored && (
        <p class="line quiet">
          <span class="grow">This is what you typed before.</span>
          <button type="button" onClick={input.startOver}>
            Start over
          </button>
        </p>
      )}
      {inputs(false)}
      {action.preview && <Preview load={action.preview} />}
      {action.plan && !lacksFile && <Plan action={action} input={input} />}
      {fields.some((field) => field.advanced) && (
        <details ref={more}>
          <summary>More options</summary>
          {inputs(true)}
        </details>
      )}
    </>
  );
}

export function ActionForm({ action: opened, first, close }: { action: Action; first: Outcome; close(): void }) {
  const input = useInput(opened);
  const { action, progress, error, result, submit } = useSubmission(opened, input, first, close);
  const [typed, setTyped] = useState('');
  const title = action.title ?? action.label;
  const obstacle = obstacleOf(action);
  const blocked = Boolean(obstacle || progress) || typed.trim() !== (action.typed ?? '');
  const done = result !== undefined;
  const warning = !done && action.warning?.(input.values);

  function onSubmit(event: Event) {
    event.preventDefault();
    if (!blocked) submit();
  }
  function cancel() {
    // Who stops a request that hangs may want to send it again.
    if (!progress) input.discard();
    close();
  }

  return (
    <Modal label={title} close={close} locked={Boolean(progress)}>
      <form onSubmit={onSubmit}>
        <div class="stack">
          <h2>{title}</h2>
          {action.confirm && <p>{action.confirm}</p>}
          {obstacle && <p class="notice">{obstacle}</p>}
          {done ? <Results result={result} /> : <Fields action={action} input={input} error={error} />}
          {!done && action.typed && (
            <Input
              field={text('confirmation', `Type "${action.typed}" to confirm`, NO_FLAG)}
              value={typed}
              change={setTyped}
            />
          )}
        </div>
        <footer class="stack">
          {warning && !error && <p class="warn small">{warning}</p>}
          {!(error instanceof FieldError) && <Problem error={error} />}
          {error instanceof PartialFailure && (
            <pre class="text" tabIndex={0}>
              {[...error.errors.values()].map((one) => one.message).join('\n')}
            </pre>
          )}
          <div class="line">
            <span class="grow busy" role="status">
              {progress}
            </span>
            <button type="button" class="dismiss" onClick={cancel}>
              {done ? 'Close' : 'Cancel'}
            </button>
            {!done && (
              <button type="submit" class={action.typed ? 'danger' : 'main'} aria-disabled={blocked}>
                {action.label.startsWith('Edit') ? 'Save' : action.label}
              </button>
            )}
          </div>
          {!done && <Command text={buildCommand(action, input.values)} />}
        </footer>
      </form>
    </Modal>
  );
}
