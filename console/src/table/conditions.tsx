// The rows of a filter with several conditions.
import { Choice, Field } from '../components/form';
import { Icon } from '../components/icons';
import { type Condition, type Conditions, OPERATORS, type Operator, needsValue } from './filter';

/** fields: the names that are suggested. */
export function ConditionRows({
  value,
  fields,
  onChange,
}: {
  value: Conditions;
  fields: string[];
  onChange: (value: Conditions) => void;
}) {
  const { list } = value;
  if (!list.length) return null;
  const change = (at: number, changes: Partial<Condition>): void =>
    onChange({ ...value, list: list.with(at, { ...list[at]!, ...changes }) });
  return (
    <div class="stack tight conditions" role="group" aria-label="Conditions">
      {list.map(({ field, operator, text }, at) => (
        <div class="row condition" key={at}>
          <Field
            label="Field"
            isBare
            problem={!field && (text || !needsValue(operator)) ? 'Not applied without a field.' : undefined}
          >
            <input
              aria-label="Field"
              placeholder="field"
              list="field-names"
              spellcheck={false}
              value={field}
              onInput={event => change(at, { field: event.currentTarget.value })}
            />
          </Field>
          <select
            aria-label="Operator"
            value={operator}
            onChange={event => change(at, { operator: event.currentTarget.value as Operator })}
          >
            {Object.entries(OPERATORS).map(([name, label]) => (
              <option key={name} value={name}>
                {label}
              </option>
            ))}
          </select>
          <Field
            label="Value"
            isBare
            problem={field && !text && needsValue(operator) ? 'Not applied without a value.' : undefined}
          >
            <input
              aria-label="Value"
              placeholder={needsValue(operator) ? 'value or date' : ''}
              spellcheck={false}
              disabled={!needsValue(operator)}
              value={text}
              onInput={event => change(at, { text: event.currentTarget.value })}
            />
          </Field>
          <button
            class="button plain icon"
            aria-label="Remove this condition"
            onClick={() => onChange({ ...value, list: list.toSpliced(at, 1) })}
          >
            <Icon name="close" size={16} />
          </button>
        </div>
      ))}
      {list.length > 1 && (
        <div>
          <Choice
            label="Match"
            value={value.match}
            onChange={match => onChange({ ...value, match })}
            options={[
              ['all', 'Match all'],
              ['any', 'Match any'],
            ]}
          />
        </div>
      )}
      <datalist id="field-names">
        {fields.map(name => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </div>
  );
}
