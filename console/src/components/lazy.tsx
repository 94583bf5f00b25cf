// Wraps a component that is loaded when it is first shown.
import type { ComponentType } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { Unreachable, isReachable } from '../reql/http';
import { ErrorMessage } from './message';

export function lazy<Props extends object>(load: () => Promise<{ default: ComponentType<Props> }>) {
  return function Lazy(props: Props) {
    const [Part, setPart] = useState<ComponentType<Props>>();
    const [error, setError] = useState<Error>();
    useEffect(() => {
      load().then(({ default: loaded }) => setPart(() => loaded), setError);
    }, []);
    if (error) return <ErrorMessage error={new Error('A part of this page could not be loaded. Reload the page.')} />;
    return Part ? (
      <Part {...props} />
    ) : isReachable.value ? (
      <p class="muted">Loading …</p>
    ) : (
      <ErrorMessage error={new Unreachable()} />
    );
  };
}
