import { render } from 'preact';
import { App } from './app';
import { keepFocus } from './components/lost_focus';
import './styles/base.css';
import './styles/controls.css';
import './styles/frame.css';
import './styles/timebar.css';
import './styles/components.css';
import './styles/grid.css';
import './styles/document.css';
import './styles/dialogs.css';
import './styles/login.css';
import './styles/small.css';
import './styles/data.css';
import './styles/time.css';
import './styles/explore.css';
import { connection } from './state/session';

addEventListener('pagehide', () => {
  connection.close().catch(() => undefined);
});
keepFocus();
render(<App />, document.getElementById('app')!);
