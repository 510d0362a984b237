// One field of a form, with its label and hint.

import { effect } from '@preact/signals';
import { useEffect, useState } from 'preact/hooks';
import type { Values } from '../actions/action';
import type { Choice, Field } from '../actions/field';

interface Props {
  field: Field;
  value: string;
  change(value: string, files?: File[]): void;
  /** The values of the whole form. */
  values?: Values;
}

function Suggestions({ field, values = {} }: Props) {
  const [choices, setChoices] = useState<Choice[]>([]);
  useEffect(() => {
    let wanted = true;
    setChoices([]);
    // The field works without them.
    field.suggestions?.(values).then(
      (found) => wanted && setChoices(found),
      () => undefined,
    );
    return () => {
      wanted = false;
    };
  }, [values[field.dependsOn ?? '']]);
  return (
    <datalist id={`list-${field.path}`}>
      {choices.map(({ value, label }) => (
        <option value={value} label={label} />
      ))}
    </datalist>
  );
}

function Control({ field, value, change }: Props) {
  // Undefined: any text can be typed. That is also the fallback if the choices can't be fetched.
  const [choices, setChoices] = useState<Choice[] | undefined>(field.choices && []);
  // Choices that come from the watch follow it.
  useEffect(
    () =>
      effect(() => {
        Promise.resolve(field.choices?.()).then(setChoices, () => setChoices(undefined));
      }),
    [field.choices],
  );
  const common = {
    id: `field-${field.path}`,
    required: field.required,
    'aria-describedby': field.hint ? `hint-${field.path}` : undefined,
  };
  const editable = {
    ...common,
    value,
    spellcheck: false,
    autocapitalize: 'off' as const,
    onInput: (event: { currentTarget: { value: string } }) => change(event.currentTarget.value),
  };
  if (choices) {
    const all: Choice[] =
      !value || choices.some((choice) => choice.value === value) ? choices : [{ value }, ...choices];
    return (
      <select {...editable}>
        <option value="">{field.required ? 'Choose…' : 'Not set'}</option>
        {all.map((choice) => (
          <option key={choice.value} value={choice.value} disabled={Boolean(choice.obstacle)}>
            {choice.label ?? choice.value}
            {choice.obstacle && `: ${choice.obstacle}`}
          </option>
        ))}
      </select>
    );
  }
  switch (field.input) {
    case 'area':
      return <textarea {...editable} rows={Math.min(16, value.split('\n').length + 1)} />;
    case 'checkbox':
      return (
        <input
          {...common}
          type="checkbox"
          checked={Boolean(value)}
          onChange={(event) => change(event.currentTarget.checked ? 'true' : '')}
        />
      );
    case 'file':
    case 'files':
      return (
        <input
          {...common}
          type="file"
          multiple={field.input === 'files'}
          onChange={({ currentTarget: { files } }) => change(files?.[0]?.name ?? '', [...(files ?? [])])}
        />
      );
    case 'password':
      return <input {...editable} type="password" autocomplete="new-password" />;
    default:
      return <input {...editable} type="text" list={field.suggestions && `list-${field.path}`} autocomplete="off" />;
  }
}

export function Input(props: Props) {
  const { path, label, hint, input = '', required } = props.field;
  return (
    <div class={`field ${input}`}>
      <div class="line">
        <label for={`field-${path}`}>{label}</label>
        {required && (
          <span class="faint small" aria-hidden="true">
            required
          </span>
        )}
      </div>
      <Control {...props} />
      {props.field.suggestions && <Suggestions {...props} />}
      {hint && (
        <p class="faint small" id={`hint-${path}`}>
          {hint}
        </p>
      )}
    </div>
  );
}

interface FormProps {
  fields: Field[];
  values: Values;
  change(path: string, value: string, files?: File[]): void;
}

export function Inputs({ fields, values, change }: FormProps) {
  const shown = fields.filter(({ path, after }) => !after || [path, ...after].some((one) => values[one]));
  return (
    <>
      {[...new Set(shown.map((field) => field.group))].map((group) => (
        <div class="fields" key={group}>
          {shown
            .filter((field) => field.group === group)
            .map((field) => (
              <Input
                key={field.path}
                field={field}
                values={values}
                value={values[field.path] ?? ''}
                change={(value, files) => change(field.path, value, files)}
              />
            ))}
        </div>
      ))}
    </>
  );
}
