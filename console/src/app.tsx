// The application shell: navigation, current user, issue count and time bar.
import type { ComponentType } from 'preact';
import { useEffect, useRef, useState } from 'preact/hooks';
import { JobDialog } from './components/jobs';
import { ErrorMessage } from './components/message';
import { Toasts } from './components/toasts';
import { ZONE, plural } from './format';
import { Dialog, Empty } from './components/controls';
import { Icon, type IconName } from './components/icons';
import { Isolated } from './components/isolated';
import { lazy } from './components/lazy';
import { Search } from './components/search';
import { useRovingFocus } from './components/roving_focus';
import { TimeBar } from './components/timebar';
import { Login } from './pages/login';
import { resumeJobs } from './state/jobs';
import { go, href, page, path } from './state/route';
import { openBranch } from './state/branch';
import { isReachable } from './reql/http';
import { arePermissionsKnown, canOpen, permissionsError } from './state/permissions';
import { issueCount } from './state/server';
import { useQuery } from './state/query';
import { logOut, session, loadSession } from './state/session';
import { notifyError } from './state/toasts';

const PAGES: Record<string, { title: string; Page: ComponentType }> = {
  overview: { title: 'Overview', Page: lazy(() => import('./pages/overview'), 'page') },
  data: { title: 'Data', Page: lazy(() => import('./pages/data'), 'page') },
  explore: { title: 'Explore', Page: lazy(() => import('./pages/explore'), 'page') },
  queries: { title: 'Queries', Page: lazy(() => import('./pages/queries'), 'page') },
  time: { title: 'Time', Page: lazy(() => import('./pages/time'), 'page') },
  branches: { title: 'Branches', Page: lazy(() => import('./pages/branches'), 'page') },
  backups: { title: 'Backups', Page: lazy(() => import('./pages/backups'), 'page') },
  cluster: { title: 'Cluster', Page: lazy(() => import('./pages/cluster'), 'page') },
  users: { title: 'Users', Page: lazy(() => import('./pages/users'), 'page') },
  logs: { title: 'Logs', Page: lazy(() => import('./pages/logs'), 'page') },
};

/** A stable hue for a label. Red and amber are avoided, because they mean errors and the past. */
const hueOf = (word: string): number =>
  110 + ([...word].reduce((sum, letter) => (sum * 31 + letter.codePointAt(0)!) % 997, 7) % 11) * 20;

const ONLY_ADMIN: Record<string, string> = {
  branches: 'Only admin can use branches',
  cluster: 'Only admin can view the cluster',
};

const Forbidden = ({ name }: { name: string }) => (
  <div class="page">
    <h1>{PAGES[name]!.title}</h1>
    <Empty title={ONLY_ADMIN[name] ?? `You do not have permission to view ${name}`}>
      {!ONLY_ADMIN[name] && (
        <p>
          They are shown to users who can read the database <code>rethinkdb</code>.
        </p>
      )}
    </Empty>
  </div>
);

function CurrentPage({ name }: { name: string }) {
  const isUndo = name === 'time' && path.value.length > 1; // Explore links to it, also in a branch
  if (PAGES[name] === undefined || (openBranch !== null && !canOpen(name) && !isUndo))
    return (
      <div class="page">
        <h1>Page not found</h1>
        <a href={href([])}>Go to the start page</a>
      </div>
    );
  if (openBranch === null && !canOpen(name)) return <Forbidden name={name} />;
  const { Page } = PAGES[name];
  return (
    <Isolated key={name} name="This page" class="page">
      <Page />
    </Isolated>
  );
}

function User() {
  const [isOpen, setOpen] = useState(false);
  const { user, token } = session.value!;
  return (
    <>
      <button class="button plain" onClick={() => setOpen(true)} aria-label={`User ${user}`}>
        <Icon name="user" />
        <span class="wide-only">{user}</span>
      </button>
      {isOpen && (
        <Dialog title={`Logged in as ${user}`} onClose={() => setOpen(false)}>
          <p class="muted">
            {token
              ? 'The console has the permissions of this database user.'
              : 'Anyone on this machine can use this server as admin until admin has a password.'}
          </p>
          <p class="muted">Times in {ZONE}</p>
          <div class="row wrap">
            {!token && (
              <a class="button" href={href(['users'])} onClick={() => setOpen(false)}>
                Set a password
              </a>
            )}
            <button
              type="button"
              class="button"
              onClick={() => {
                setOpen(false);
                go(['login']);
              }}
            >
              Log in as another user
            </button>
            {token && (
              <button type="button" class="button" onClick={() => void logOut().catch(notifyError)}>
                Log out
              </button>
            )}
          </div>
        </Dialog>
      )}
    </>
  );
}

function Sidebar() {
  const pages = useRef<HTMLElement>(null);
  useRovingFocus(pages);
  return (
    <aside class="sidebar">
      <a class="brand" href={href([])}>
        <Icon name="time" size={22} />
        <span>RewindDB</span>
      </a>
      <nav aria-label="Pages" ref={pages}>
        {Object.entries(PAGES)
          .filter(([name]) => canOpen(name))
          .map(([name, { title: text }]) => (
            <a key={name} href={href([name])} aria-current={name === page.value ? 'page' : undefined} title={text}>
              <Icon name={name as IconName} size={20} />
              <span>{text}</span>
              {name === 'overview' && issueCount.value > 0 && (
                <i class="dot bad mark" title={plural(issueCount.value, 'issue')} />
              )}
            </a>
          ))}
      </nav>
      <p class="muted zone">Times in {ZONE}</p>
    </aside>
  );
}

export function App() {
  const [isSearching, setSearching] = useState(false);
  const start = useQuery(async () => session.value ?? loadSession(), []);
  useEffect(() => {
    const listen = (event: KeyboardEvent): void => {
      if ((event.ctrlKey || event.metaKey) && event.key.toLowerCase() === 'k') {
        event.preventDefault();
        if (session.value?.user) setSearching(true);
      }
    };
    addEventListener('keydown', listen);
    return () => removeEventListener('keydown', listen);
  }, []);
  useEffect(() => {
    if (session.value?.user) resumeJobs();
  }, [session.value?.user]);
  const title = PAGES[page.value]?.title;
  useEffect(() => {
    document.title = [title, openBranch, session.value?.server ?? 'RewindDB'].filter(Boolean).join(' · ');
  }, [title, session.value?.server]);
  if (session.value && (session.value.user === null || page.value === 'login')) return <Login />;
  if (session.value === null || !arePermissionsKnown.value)
    return (
      <div class="login">
        <ErrorMessage error={start.error ?? permissionsError.value} />
      </div>
    );
  return (
    <div class="frame">
      <a
        class="button skip"
        href="#main"
        onClick={event => {
          event.preventDefault();
          (document.querySelector<HTMLElement>('#main .grid') ?? document.getElementById('main'))?.focus();
        }}
      >
        Skip to content
      </a>
      <Sidebar />
      <header class="top">
        <button class="button find" onClick={() => setSearching(true)}>
          <Icon name="search" size={16} />
          Search<kbd>Ctrl K</kbd>
        </button>
        <span class="grow" />
        {!isReachable.value && (
          <span class="pill bad" role="alert">
            The server is not responding
          </span>
        )}
        {issueCount.value > 0 && page.value !== 'overview' && (
          <a class="pill bad" href={href(['overview'])}>
            <Icon name="warning" size={14} />
            {plural(issueCount.value, 'issue')}
          </a>
        )}
        {session.value.environment && openBranch === null && (
          <span class="environment truncate" style={{ '--hue': hueOf(session.value.environment) }}>
            {session.value.environment}
          </span>
        )}
        <span class="server muted truncate">{session.value.server}</span>
        <User />
      </header>
      <Isolated name="The timeline">
        <TimeBar />
      </Isolated>
      <main class="main" id="main" tabIndex={-1}>
        <CurrentPage name={page.value} key={session.value.user} />
      </main>
      {isSearching && <Search onClose={() => setSearching(false)} />}
      <Isolated name="The job">
        <JobDialog />
      </Isolated>
      <Toasts />
    </div>
  );
}
