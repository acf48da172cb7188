// Fetches data from `mooseng ui`, and keeps the latest response to each request.

// By request: the parsed response, or an Error.
export const responses = {};
const requestedAt = new Map();

async function fetchJson(name) {
  // A bookmark may contain the password, and fetch refuses URLs that are relative to such an address.
  const url = new URL(name, location.origin + location.pathname);
  try {
    const response = await fetch(url, { signal: AbortSignal.timeout(name === 'state' ? 20000 : 60000) });
    if (response.ok) return Object.assign(await response.json(), { receivedAt: new Date() });
    return Object.assign(new Error(await response.text()), { severity: response.headers.get('mooseng-error') });
  } catch {
    return new Error('cannot reach the dashboard server (mooseng ui)');
  }
}

export async function load(name) {
  requestedAt.set(name, Date.now());
  responses[name] = await fetchJson(name);
  dispatchEvent(new Event('loaded'));
}

// Returns the latest response, and requests a new one in the background if that is due.
export function latest(name, maxAgeSeconds) {
  const hasFailed = responses[name] instanceof Error;
  const dueAfter = hasFailed && maxAgeSeconds !== Infinity ? Math.min(maxAgeSeconds, 10) : maxAgeSeconds;
  if (!requestedAt.has(name) || Date.now() - requestedAt.get(name) > dueAfter * 1000) load(name);
  return responses[name];
}

// Makes the next call of `latest` send a request.
export function forget(name) {
  requestedAt.delete(name);
  delete responses[name];
}
