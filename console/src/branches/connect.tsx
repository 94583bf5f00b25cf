// Driver code that connects to a branch.
import { useState } from 'preact/hooks';
import { Choice, notify } from '../components/controls';
import { Icon } from '../components/icons';

const HOST = location.hostname.replace(/^\[|\]$/g, '');
const SNIPPETS = {
  python: (port: number, password: string) =>
    `r.connect(host="${HOST}", port=${port}${password && `, password=${JSON.stringify(password)}`})`,
  node: (port: number, password: string) =>
    `r.connect({host: '${HOST}', port: ${port}${password && `, password: ${JSON.stringify(password)}`}})`,
};
type Language = keyof typeof SNIPPETS;

export function ConnectSnippet({ port, password = '' }: { port: number; password?: string }) {
  const [language, setLanguage] = useState<Language>('python');
  const text = SNIPPETS[language](port, password);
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
        <button
          type="button"
          class="button"
          onClick={() => void navigator.clipboard?.writeText(text).then(() => notify('Copied.'))}
        >
          <Icon name="copy" size={16} />
          Copy
        </button>
      </div>
      <pre class="wraps">{text}</pre>
    </div>
  );
}
