// Alert targets: where notifications about issues are sent.
import { useState } from 'preact/hooks';
import { ActionButton } from '../components/action';
import { Confirm, Dialog, Pill } from '../components/controls';
import { Check, NAME, SelectField, TextField, useFields } from '../components/form';
import { Icon } from '../components/icons';
import { ErrorMessage, Message } from '../components/message';
import type { AlertTarget, TargetStatus } from '../reql/rows';
import { type Term, system } from '../reql/terms';
import type { Action } from '../state/actions';
import { useQuery } from '../state/query';
import { listOf } from '../state/selectors';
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
  kind === 'mail' ? to.join(', ') : kind === 'pagerduty' ? '' : (URL.parse(url)?.host ?? '');

function AddTarget({ taken, onClose }: { taken: string[]; onClose: () => void }) {
  const [{ kind, name, url, key, to, file, proxy, starttls, critical, destructive }, bind] = useFields({
    kind: 'slack',
    name: '',
    url: '',
    key: '',
    to: '',
    file: '',
    proxy: '',
    starttls: true,
    critical: false,
    destructive: true,
  });
  const { urlLabel, hint, example } = KINDS[kind]!;
  const isTaken = taken.includes(name);
  const add: Action = async writer => {
    const more =
      kind === 'mail'
        ? { to: listOf(to), password_file: file, starttls }
        : kind === 'pagerduty'
          ? { routing_key: key, proxy }
          : { proxy };
    const subjects = { critical_only: critical, destructive_queries: destructive };
    await writer.write(
      system('alert_targets').insert({ name, kind, ...subjects, ...(urlLabel ? { url } : {}), ...more }),
    );
  };
  return (
    <Dialog title="New alert target" action="Add" onClose={onClose} onAction={add}>
      <SelectField
        label="Type"
        options={Object.entries(KINDS).map(([one, { title }]) => [one, title] as const)}
        {...bind('kind')}
      />
      <TextField
        label="Name"
        problem={isTaken ? `A target named ${name} already exists.` : undefined}
        required
        autoFocus
        placeholder="on-call"
        {...NAME}
        {...bind('name')}
      />
      {urlLabel && <TextField label={urlLabel} hint={hint} required placeholder={example} {...bind('url')} />}
      {kind === 'pagerduty' && (
        <TextField label="Integration key" hint="The key of an Events API v2 integration." required {...bind('key')} />
      )}
      {kind === 'mail' ? (
        <>
          <TextField
            label="To"
            hint="Separate addresses with commas."
            required
            problem={to && !listOf(to).length ? 'Enter an address.' : undefined}
            placeholder="ops@example.com"
            {...bind('to')}
          />
          <TextField label="Password file" hint="A path on each server. Only needed to log in." {...bind('file')} />
          <Check {...bind('starttls')}>Use STARTTLS if it is offered (required to log in)</Check>
        </>
      ) : (
        <TextField
          label="Proxy"
          hint="An http://, https://, socks5:// or socks5h:// URL, or none. Leave empty to use the server's proxy variables."
          {...bind('proxy')}
        />
      )}
      <Check {...bind('critical')}>Critical issues only</Check>
      <Check {...bind('destructive')}>Also report destructive queries, such as drops and mass deletions</Check>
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
              <strong class="truncate" style={{ flex: '0 0 auto', maxWidth: '70%' }}>
                {target.name}
              </strong>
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
            <Confirm
              title={`Remove ${target.name}?`}
              action="Remove"
              onAction={writer => writer.write(rowOf(target).delete())}
            >
              <p>It will receive no more alerts.</p>
            </Confirm>
          </div>
          {target.error && (
            <div class="bad">
              <Message text={target.error} />
            </div>
          )}
        </div>
      ))}
      {isAdding && <AddTarget taken={(value ?? []).map(({ name }) => name)} onClose={() => setAdding(false)} />}
    </section>
  );
}
