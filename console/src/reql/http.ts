// HTTP requests to the server, and whether it responds.
//
// A query may rightly take an hour, so a request's deadline counts from the server's last response to any request.
// After a few silent seconds, a liveness probe asks for one. If the probe fails too, the server counts as unreachable:
//
//     last response ── 3.5 s ── probe ── 4 s ── unreachable; reads fail ── … ── at 60 s, patient requests fail
import { signal } from '@preact/signals';

const QUIET_MS = 3500,
  PROBE_MS = 4000,
  RETRY_MS = 500,
  PATIENCE_MS = 60_000;
const GATEWAY_ERRORS = new Set([502, 504]); // of a reverse proxy

/** The server cannot be reached or does not accept queries. */
export class Unreachable extends Error {
  constructor(message = 'The server is not responding.') {
    super(message);
  }
}

/** The session is missing or has expired. */
export class LoggedOut extends Error {}

export interface Patience {
  signal?: AbortSignal | undefined;
  /** It outlasts a short outage. The server cancels the query of an abandoned request, and a write would be cut off. */
  isPatient?: boolean;
}

export const isReachable = signal(true);
/** Each request that awaits its response, with the silence that it tolerates. */
const pending = new Map<AbortController, number>();
let heardMs = performance.now(),
  timer = setTimeout(probe, QUIET_MS),
  csrfToken = '';

export const setToken = (token: string): void => {
  csrfToken = token;
};

function probeIn(ms: number): void {
  clearTimeout(timer);
  timer = setTimeout(probe, ms);
}

function noteResponse(): void {
  heardMs = performance.now();
  isReachable.value = true;
  probeIn(QUIET_MS);
}

function noteSilence(): void {
  isReachable.value = false;
  for (const [request, patienceMs] of pending)
    if (performance.now() - heardMs >= patienceMs) request.abort(new Unreachable());
  probeIn(RETRY_MS);
}

async function probe(): Promise<void> {
  if (document.hidden && !pending.size) return probeIn(QUIET_MS);
  const beganMs = performance.now();
  const ask = async (credentials: RequestCredentials, isAlive: (status: number) => boolean): Promise<void> => {
    const { status } = await fetch('./health/live', { credentials, signal: AbortSignal.timeout(PROBE_MS) });
    if (!isAlive(status)) throw new Unreachable();
  };
  // A request without credentials does not queue behind slow queries for one of the browser's six connections, but a
  // reverse proxy with its own login passes only one that has them.
  const answers = [ask('omit', status => status === 200), ask('same-origin', status => status < 500)];
  if (
    await Promise.any(answers).then(
      () => true,
      () => false,
    )
  )
    noteResponse();
  else if (heardMs < beganMs) noteSilence();
}

/** Sends a request with the CSRF token, and returns its complete response. Throws Unreachable or LoggedOut. */
export async function send(
  path: string,
  { signal, isPatient = false, ...init }: Omit<RequestInit, 'signal'> & Patience = {},
): Promise<Response> {
  if (!isReachable.peek() && !isPatient) throw new Unreachable();
  const deadline = new AbortController();
  const either = signal ? AbortSignal.any([signal, deadline.signal]) : deadline.signal;
  pending.set(deadline, isPatient ? PATIENCE_MS : 0);
  let response: Response;
  try {
    // The URL is relative, because a reverse proxy may serve the console under a path prefix.
    const head = await fetch(`.${path}`, { ...init, signal: either, headers: { 'x-csrf-token': csrfToken } });
    if (GATEWAY_ERRORS.has(head.status)) throw new Unreachable();
    response = new Response(await head.arrayBuffer(), head);
  } catch {
    either.throwIfAborted();
    noteSilence();
    throw new Unreachable();
  } finally {
    pending.delete(deadline);
  }
  if (response.status === 503) throw new Unreachable(`Server error: ${(await response.text()).trim()}`);
  noteResponse();
  if (response.status === 401) throw new LoggedOut((await response.text()).trim());
  return response;
}
