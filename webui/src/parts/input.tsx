// One field of a form, with its label and hint.
import { useEffect, useState } from 'preact/hooks';
import type { Choice, Field } from '../actions/field';

interface Props {
  field: Field;
  value: string;
  change(value: string, file?: File): void;
}

function Control({ field, value, change }: Props) {
  // Undefined: any text can be typed. That is also the fallback if the choices can't be fetched.
  const [choices, setChoices] = useState<Choice[] | undefined>(field.choices && []);
  useEffect(() => {
    Promise.resolve(field.choices?.()).then(setChoices, () => setChoices(undefined));
  }, [field.choices]);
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
      return (
        <input
          {...common}
          type="file"
          onChange={({ currentTarget: { files } }) => change(files?.[0]?.name ?? '', files?.[0])}
        />
      );
    case 'password':
      return <input {...editable} type="password" autocomplete="new-password" />;
    default:
      return <input {...editable} type="text" autocomplete="off" />;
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
      {hint && (
        <p class="faint small" id={`hint-${path}`}>
          {hint}
        </p>
      )}
    </div>
  );
}
