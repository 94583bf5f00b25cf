// An error boundary: a part that fails to render shows its error, and the rest of the page keeps working.
import type { ComponentChildren } from 'preact';
import { useEffect, useErrorBoundary } from 'preact/hooks';
import { ErrorMessage } from './message';

interface Props {
  /** What the part shows. */
  name: string;
  /** The class of the element that replaces the part. */
  class?: string;
  /** Components. An expression that is written here is evaluated by the parent, outside the boundary. */
  children: ComponentChildren;
}

/** Tries again whenever the parent renders, since that may bring other data. */
export function Isolated({ name, class: classes = '', children }: Props) {
  const [crash, retry] = useErrorBoundary(error => reportError(error)) as [Error | undefined, () => void];
  useEffect(() => {
    if (crash) retry();
  }, [children]);
  if (!crash) return <>{children}</>;
  return (
    <div class={`crashed ${classes}`}>
      <ErrorMessage error={new Error(`${name} could not be shown: ${crash.message}`)} />
    </div>
  );
}

/** A titled card whose contents are isolated. */
export function Card({
  title,
  class: classes,
  action,
  children,
}: Omit<Props, 'name'> & { title: string; action?: ComponentChildren }) {
  return (
    <section class={`card ${classes}`}>
      <header>
        <h2>{title}</h2>
        {action}
      </header>
      <Isolated name="This card">{children}</Isolated>
    </section>
  );
}
