// Driver code that connects to a branch.
import { useState } from 'preact/hooks';
import { CopyButton } from '../components/controls';
import { Choice } from '../components/form';
import type { BranchRow } from '../reql/rows';
import { system } from '../reql/terms';
import { useQuery } from '../state/query';
import { fetchNow } from '../state/session';

const HOST = location.hostname.replace(/^\[|\]$/g, '');
const SNIPPETS = {
  python: (port: number, password: string) =>
    `r.connect(host="${HOST}", port=${port}${password && `, password=${JSON.stringify(password)}`})`,
  node: (port: number, password: string) =>
    `r.connect({host: '${HOST}', port: ${port}${password && `, password: ${JSON.stringify(password)}`}})`,
};
type Language = keyof typeof SNIPPETS;

const PLACEHOLDER = 'PASSWORD';

/** The branch's password is known only when it has just been created. */
export function ConnectSnippet({ branch }: { branch: BranchRow }) {
  const { value: hasServerPassword } = useQuery(
    signal => fetchNow<boolean | null>(system('users').get('admin')('password'), {}, signal),
    [],
  );
  const needsPassword = branch.password === undefined && (branch.own_password || Boolean(hasServerPassword));
  const [language, setLanguage] = useState<Language>('python');
  const text = SNIPPETS[language](branch.port!, needsPassword ? PLACEHOLDER : (branch.password ?? ''));
  return (
    <div class="stack tight">
      <div class="row apart">
        <Choice
          label="Language"
          value={language}
          onChange={setLanguage}
          options={[
            ['python', 'Python'],
            ['node', 'JavaScript'],
          ]}
        />
        <CopyButton text={text} />
      </div>
      <pre class="wraps">{text}</pre>
      {needsPassword && (
        <small class="muted">
          Replace {PLACEHOLDER} with{' '}
          {branch.own_password ? 'the password that was shown when the branch was created' : 'the password of admin'}.
        </small>
      )}
    </div>
  );
}
