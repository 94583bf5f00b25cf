// Alert targets: where notifications about issues are sent.
import { useState } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { Dialog, Field, Pill } from '../components/controls';
import { Icon } from '../components/icons';
import { ErrorMessage, Message } from '../components/message';
import type { AlertTarget, TargetStatus } from '../reql/rows';
import { type Term, system } from '../reql/terms';
import type { Action } from '../state/actions';
import { useQuery } from '../state/query';
import { fetchNow } from '../state/session';
import { notify } from '../state/toasts';

type Target = AlertTarget & TargetStatus;

const KINDS: Record<string, { title: string; urlLabel: string; hint: string; example: string }> = {
  slack: {
    title: 'Slack',
    urlLabel: 'Incoming webhook URL',
    hint: 'Also works with Mattermost, Rocket.Chat and Discord. For Discord, append /slack to the URL.',
    example: 'https://hooks.slack.com/services/…',
  },
  mail: {
    title: 'Mail',
    urlLabel: 'Mail server',
    hint: 'To log in, include the user: smtp://user@mail.example.com:587',
    example: 'smtp://mail.example.com',
  },
  pagerduty: { title: 'PagerDuty', urlLabel: '', hint: '', example: '' },
  alertmanager: { title: 'Alertmanager', urlLabel: 'URL', hint: '', example: 'http://alertmanager:9093' },
  webhook: {
    title: 'Webhook',
    urlLabel: 'URL',
    hint: 'Receives plain JSON.',
    example: 'https://example.com/alerts',
  },
};

/** The destination, without the parts of a URL that may be secret. */
const destinationOf = ({ kind, url, to }: Target): string =>
  kind === 'mail' ? to.join(', ') : kind === 'pagerduty' ? '' : new URL(url).host;

function AddTarget({ taken, onClose }: { taken: string[]; onClose: () => void }) {
  const [kind, setKind] = useState('slack');
  const [name, setName] = useState('');
  const [url, setUrl] = useState('');
  const [key, setKey] = useState('');
  const [to, setTo] = useState('');
  const [file, setFile] = useState('');
  const [proxy, setProxy] = useState('');
  const [usesStarttls, setUsesStarttls] = useState(true);
  const [isCritical, setCritical] = useState(false);
  const [hasDestructive, setDestructive] = useState(true);
  const { urlLabel, hint, example } = KINDS[kind]!;
  const isTaken = taken.includes(name);
  const add: Action = async writer => {
    const more =
      kind === 'mail'
        ? { to: to.split(/[\s,]+/).filter(Boolean), password_file: file, starttls: usesStarttls }
        : kind === 'pagerduty'
          ? { routing_key: key, proxy }
          : { proxy };
    const subjects = { critical_only: isCritical, destructive_queries: hasDestructive };
    await writer.write(
      system('alert_targets').insert({ name, kind, ...subjects, ...(urlLabel ? { url } : {}), ...more }),
    );
  };
  return (
    <Dialog title="New alert target" action="Add" isReady={name !== '' && !isTaken} onClose={onClose} onAction={add}>
      <Field label="Type">
        <select value={kind} onChange={event => setKind(event.currentTarget.value)}>
          {Object.entries(KINDS).map(([one, { title }]) => (
            <option key={one} value={one}>
              {title}
            </option>
          ))}
        </select>
      </Field>
      <Field label="Name" problem={isTaken ? `A target named ${name} already exists.` : undefined}>
        <input
          required
          autoFocus
          pattern="[A-Za-z0-9_\-]+"
          placeholder="on-call"
          value={name}
          onInput={event => setName(event.currentTarget.value)}
        />
      </Field>
      {urlLabel && (
        <Field label={urlLabel} hint={hint}>
          <input
            required
            spellcheck={false}
            placeholder={example}
            value={url}
            onInput={event => setUrl(event.currentTarget.value)}
          />
        </Field>
      )}
      {kind === 'pagerduty' && (
        <Field label="Integration key" hint="The key of an Events API v2 integration.">
          <input required spellcheck={false} value={key} onInput={event => setKey(event.currentTarget.value)} />
        </Field>
      )}
      {kind === 'mail' && (
        <>
          <Field label="To" hint="Separate addresses with commas.">
            <input
              required
              placeholder="ops@example.com"
              value={to}
              onInput={event => setTo(event.currentTarget.value)}
            />
          </Field>
          <Field label="Password file" hint="A path on each server. Only needed to log in.">
            <input spellcheck={false} value={file} onInput={event => setFile(event.currentTarget.value)} />
          </Field>
          <label class="check">
            <input
              type="checkbox"
              name="starttls"
              checked={usesStarttls}
              onChange={event => setUsesStarttls(event.currentTarget.checked)}
            />
            Use STARTTLS if it is offered (required to log in)
          </label>
        </>
      )}
      {kind !== 'mail' && (
        <Field
          label="Proxy"
          hint="An http://, https://, socks5:// or socks5h:// URL, or none. Leave empty to use the server's proxy variables."
        >
          <input name="proxy" spellcheck={false} value={proxy} onInput={event => setProxy(event.currentTarget.value)} />
        </Field>
      )}
      <label class="check">
        <input type="checkbox" checked={isCritical} onChange={event => setCritical(event.currentTarget.checked)} />
        Critical issues only
      </label>
      <label class="check">
        <input
          type="checkbox"
          name="destructive"
          checked={hasDestructive}
          onChange={event => setDestructive(event.currentTarget.checked)}
        />
        Also report destructive queries, such as drops and mass deletions
      </label>
    </Dialog>
  );
}

export function Alerts() {
  const { value, error } = useQuery(
    signal => fetchNow<Target[]>(system('alert_targets').coerceTo('array').orderBy('name'), {}, signal),
    [],
    5,
  );
  const [isAdding, setAdding] = useState(false);
  const [target, setTarget] = useState<Target>();
  const rowOf = ({ name }: Target): Term => system('alert_targets').get(name);
  return (
    <section class="card stack">
      <header class="row wrap apart">
        <h2>Alerts</h2>
        <button class="button" onClick={() => setAdding(true)}>
          <Icon name="plus" size={16} />
          Add a target
        </button>
      </header>
      <ErrorMessage error={error} />
      {value && !value.length && (
        <p class="muted">
          There are no alert targets. Issues can be sent to Slack, PagerDuty, Alertmanager, a webhook or by mail.
        </p>
      )}
      {value?.map(target => (
        <div class="stack tight" key={target.name}>
          <div class="row wrap">
            <div class="row" style={{ flex: '1 1 260px', minWidth: 0 }}>
              <i class={`dot ${target.state === 'ok' ? 'good' : target.error ? 'bad' : ''}`} />
              <strong>{target.name}</strong>
              <span class="truncate muted">
                {[KINDS[target.kind]?.title, destinationOf(target)].filter(Boolean).join(', ')}
                {target.critical_only && ', critical issues only'}
                {target.destructive_queries && ', with destructive queries'}
              </span>
              {!target.enabled && <Pill>paused</Pill>}
            </div>
            <ActionButton
              action={async writer => {
                await writer.write(rowOf(target).update({ test: true }));
                notify(`${target.name} accepted the test message.`);
              }}
            >
              Send a test
            </ActionButton>
            <ActionButton
              class="button plain"
              action={writer => writer.write(rowOf(target).update({ enabled: !target.enabled }))}
            >
              {target.enabled ? 'Pause' : 'Resume'}
            </ActionButton>
            <button class="button plain danger" onClick={() => setTarget(target)}>
              Remove
            </button>
          </div>
          {target.error && (
            <div class="bad">
              <Message text={target.error} />
            </div>
          )}
        </div>
      ))}
      {isAdding && <AddTarget taken={(value ?? []).map(({ name }) => name)} onClose={() => setAdding(false)} />}
      {target && (
        <Dialog
          title={`Remove ${target.name}?`}
          isDestructive
          action="Remove"
          onClose={() => setTarget(undefined)}
          onAction={writer => writer.write(rowOf(target).delete())}
        >
          <p>It will receive no more alerts.</p>
        </Dialog>
      )}
    </section>
  );
}
