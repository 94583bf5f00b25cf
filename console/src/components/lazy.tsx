// Wraps a component that is loaded when it is first shown.
import type { ComponentType } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { Unreachable, isReachable } from '../reql/http';
import { ErrorMessage } from './message';

const NOT_LOADED = 'This could not be loaded: the server is not responding or was upgraded. Reload the page.';

/** classes: those of the element that takes its place meanwhile. */
export function lazy<Props extends object>(load: () => Promise<{ default: ComponentType<Props> }>, classes?: string) {
  return function Lazy(props: Props) {
    const [Part, setPart] = useState<ComponentType<Props>>();
    const [error, setError] = useState<Error>();
    useEffect(() => {
      load().then(
        ({ default: loaded }) => setPart(() => loaded),
        cause => setError(new Error(NOT_LOADED, { cause })),
      );
    }, []);
    if (Part) return <Part {...props} />;
    return (
      <div class={classes} aria-busy={!error}>
        <ErrorMessage error={error ?? (isReachable.value ? undefined : new Unreachable())} />
      </div>
    );
  };
}
