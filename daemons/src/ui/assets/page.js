// Draws the health banner and the selected page, and keeps them up to date.

import { forget, load, responses } from './api.js';
import { eventsPage, overviewPage, serversPage } from './cluster.js';
import { el, marked, withCode } from './dom.js';
import { loadPage, mountsPage, riskPage, volumesPage } from './tenants.js';

const REFRESH_MS = 3000;
const PROBLEMS_PER_CHECK = 5;
const HEALTH_TITLES = { ok: 'Healthy', unknown: 'Unknown', warning: 'Warning', critical: 'Critical' };
const PAGES = new Map([
  ['#overview', overviewPage],
  ['#servers', serversPage],
  ['#load', loadPage],
  ['#mounts', mountsPage],
  ['#volumes', volumesPage],
  ['#risk', riskPage],
  ['#events', eventsPage],
]);

const main = document.querySelector('main');
const footer = document.querySelector('footer');
const searchBox = document.getElementById('search');
const currentPage = () => (PAGES.has(location.hash) ? location.hash : '#overview');

// The cluster may be fine although the dashboard server is unreachable, but not if no master responds.
function healthOf(state) {
  if (!(state instanceof Error)) return state.status;

  const severity = state.severity ?? 'unknown';
  return { verdict: severity, problems: [{ severity, text: state.message, remedy: 'The state of the cluster is unknown. Retrying…' }] };
}

function drawHealth() {
  const { verdict, problems } = healthOf(responses.state);
  const lines = [];
  for (const check of new Set(problems.map(problem => problem.check))) {
    const similar = problems.filter(problem => problem.check === check);
    for (const { severity, text, remedy } of similar.slice(0, PROBLEMS_PER_CHECK)) {
      const label = severity === verdict ? null : marked(severity, `${severity}: `);
      lines.push(el('p', {}, label, text, el('small', { class: 'faint' }, withCode(remedy))));
    }
    if (similar.length > PROBLEMS_PER_CHECK) lines.push(el('p', {}, `… and ${similar.length - PROBLEMS_PER_CHECK} similar problems`));
  }

  const banner = el('section', { id: 'health', class: verdict, 'aria-live': 'polite' }, el('h1', {}, HEALTH_TITLES[verdict]), lines);
  const old = document.getElementById('health');
  // An unchanged banner keeps the user's selection, and screen readers do not read it out again.
  if (!old.isEqualNode(banner)) {
    old.className = verdict;
    old.replaceChildren(...banner.childNodes);
  }
  document.title = `${HEALTH_TITLES[verdict]} – MooseNG`;
}

function drawPage() {
  const { state } = responses;
  if (!state) return;
  for (const link of document.querySelectorAll('nav a')) link.toggleAttribute('aria-current', link.hash === currentPage());

  const focused = document.activeElement?.dataset.id;
  const scrolled = new Map([...main.querySelectorAll('.scroll')].map(box => [box.dataset.id, box.scrollLeft]));
  main.replaceChildren(...(state instanceof Error ? [] : PAGES.get(currentPage())(state).filter(Boolean)));
  for (const node of main.querySelectorAll('[data-id]')) {
    node.scrollLeft = scrolled.get(node.dataset.id) ?? 0;
    if (node.dataset.id === focused) node.focus({ preventScroll: true });
  }
  footer.textContent = state instanceof Error ? '' : `Updated at ${state.receivedAt.toLocaleTimeString([], { timeStyle: 'long' })}`;
}

function showResponse() {
  if (!responses.state) return;
  drawHealth();

  // A redraw would clear the text that the user is about to copy.
  const selection = getSelection();
  const isPaused = !selection.isCollapsed && main.contains(selection.anchorNode) && !(responses.state instanceof Error);
  footer.classList.toggle('paused', isPaused);
  if (!isPaused) drawPage();
}

async function refresh() {
  await load('state');
  setTimeout(refresh, REFRESH_MS);
}

addEventListener('loaded', showResponse);
addEventListener('redraw', drawPage);
searchBox.addEventListener('input', drawPage);
addEventListener('hashchange', () => {
  searchBox.value = '';
  if (currentPage() === '#risk') forget('at-risk');
  drawPage();
});
refresh();
