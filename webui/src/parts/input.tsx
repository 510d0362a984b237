// One field of a form, with its label and hint.

import { effect } from '@preact/signals';
import type { ComponentChildren } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Values } from '../actions/action';
import type { Choice, Field } from '../actions/field';

interface Props {
  field: Field;
  value: string;
  change(value: string, files?: File[]): void;
  /** The values of the whole form. */
  values?: Values;
  files?: File[];
  /** What is wrong with it. */
  remark?: ComponentChildren;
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

/** A page can't fill such a field by its value, only with the files themselves. */
function FileControl({ field, value, change, files = [], attributes }: Props & { attributes: object }) {
  const element = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => {
    if (!element.current || Boolean(element.current.files?.length) === Boolean(value)) return;
    const list = new DataTransfer();
    for (const file of value ? files : []) list.items.add(file);
    element.current.files = list.files;
  }, [value]);
  return (
    <input
      {...attributes}
      ref={element}
      type="file"
      multiple={field.input === 'files'}
      onChange={({ currentTarget: { files } }) => change(files?.[0]?.name ?? '', [...(files ?? [])])}
    />
  );
}

function Control(props: Props) {
  const { field, value, change, remark } = props;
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
    'aria-invalid': remark ? true : undefined,
    'aria-describedby': remark || field.hint ? `hint-${field.path}` : undefined,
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
      return <FileControl {...props} attributes={common} />;
    case 'password':
      return <input {...editable} type="password" autocomplete="new-password" />;
    default:
      return <input {...editable} type="text" list={field.suggestions && `list-${field.path}`} autocomplete="off" />;
  }
}

function hintOf({ field: { hint, meaning }, value }: Props) {
  try {
    return (value.trim() && meaning?.(value)) || hint;
  } catch {
    return hint;
  }
}

export function Input(props: Props) {
  const { path, label, input = '', required } = props.field;
  const hint = hintOf(props);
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
      {(props.remark || hint) && (
        <div class="below" id={`hint-${path}`}>
          {props.remark ?? <p class="faint small">{hint}</p>}
        </div>
      )}
    </div>
  );
}

interface FormProps {
  fields: Field[];
  values: Values;
  files?: File[];
  change(path: string, value: string, files?: File[]): void;
  remark?(field: Field): ComponentChildren;
}

export function Inputs({ fields, values, files, change, remark }: FormProps) {
  const shown = fields.filter(
    (field) => !field.after || remark?.(field) || [field.path, ...field.after].some((one) => values[one]),
  );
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
                files={files}
                remark={remark?.(field)}
                value={values[field.path] ?? ''}
                change={(value, files) => change(field.path, value, files)}
              />
            ))}
        </div>
      ))}
    </>
  );
}
