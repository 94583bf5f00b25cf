// The server's messages and errors.
import { formatTime } from '../format';
import { Outdated } from '../state/query';
import { Icon } from './icons';

/** A message whose `quoted` parts are shown as code. */
export const Message = ({ text }: { text: string }) => (
  <pre class="message">
    {text.split(/`([^`\n]+)`/).map((part, at) => (at % 2 ? <code key={at}>{part}</code> : part))}
  </pre>
);

export const Notes = ({ texts = [] }: { texts: string[] | undefined }) => (
  <>
    {texts.map(text => (
      <div class="note" key={text}>
        <Message text={text} />
      </div>
    ))}
  </>
);

/** Shows an error, if there is one. If it has left old data behind, what follows it is faded. */
export function ErrorMessage({ error }: { error: Error | undefined }) {
  if (error === undefined) return null;
  const age = error instanceof Outdated ? `\nAnything shown below is from ${formatTime(error.loadedMs, true)}.` : '';
  return (
    <div class={age ? 'error outdated' : 'error'} role="alert">
      <Icon name="warning" />
      <Message text={error.message + age} />
    </div>
  );
}
