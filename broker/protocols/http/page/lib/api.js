// The client of the HTTP API. Paths are relative, so the page works under any path prefix.

/** A failed request. `status` is 0 if the node did not respond. */
export class Failure extends Error {
  /**
   * @param {number} status
   * @param {string} reason
   */
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

/** Emits `signed-out` when the session ends, and `away` and `back` when the node's availability changes. */
export const connection = new EventTarget();

let isAway = false;

/** @param {boolean} away @param {string} [reason] */
function setAway(away, reason) {
  if (away || isAway) connection.dispatchEvent(new CustomEvent(away ? 'away' : 'back', { detail: reason }));
  isAway = away;
}

/**
 * Template tag that URL-encodes the variable parts of a path: path`queues/${vhost}/${name}`.
 * @param {TemplateStringsArray} texts
 * @param {...string} parts
 */
export const path = (texts, ...parts) =>
  texts.reduce((whole, text, nth) => whole + encodeURIComponent(parts[nth - 1] ?? '') + text);

/** The AMQP URI of a virtual host in this cluster. @param {string} vhost */
export const localUri = (vhost) => path`amqp:///${vhost}`;

/** @typedef {Record<string, string | number | boolean | null | undefined>} Query */

/**
 * @param {string} method
 * @param {string} where relative to `api/`
 * @param {{query?: Query, body?: any, headers?: Record<string, string>, signal?: AbortSignal}} [more]
 * @returns {Promise<any>}
 */
export async function ask(method, where, { query = {}, body, headers = {}, signal } = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== null && value !== undefined && value !== '');
  const asked = new URLSearchParams(given.map(([key, value]) => [key, String(value)])).toString();
  const form = body instanceof URLSearchParams;
  let answer, text;
  try {
    answer = await fetch(`api/${where}${asked && `?${asked}`}`, {
      method,
      signal: signal ?? null,
      credentials: 'same-origin',
      headers: {
        'x-warren-page': '1',
        accept: 'application/json',
        ...(body === undefined || form ? {} : { 'content-type': 'application/json' }),
        ...headers,
      },
      body: body === undefined ? null : form || typeof body === 'string' ? body : JSON.stringify(body),
    });
    text = await answer.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    setAway(true);
    throw new Failure(0, 'The node is not responding');
  }
  const result = parsed(text);
  // The node is starting, or a proxy cannot reach it.
  const away =
    answer.status === 502 ||
    answer.status === 504 ||
    (answer.status === 503 && / is starting| read its data |^no user is known here yet/.test(result?.reason));
  setAway(away, result?.reason);
  if (answer.ok) return result;
  if (answer.status === 401 && answer.headers.has('www-authenticate') && where !== 'login') {
    connection.dispatchEvent(new Event('signed-out'));
  }
  const reason = result?.detail ?? result?.reason ?? `The request failed with HTTP status ${answer.status}`;
  throw new Failure(answer.status, String(reason).replace(/^Validation failed\s+/, ''));
}

/** @param {string} text */
function parsed(text) {
  try {
    return text ? JSON.parse(text) : null;
  } catch {
    return null;
  }
}

/**
 * @param {string} where
 * @param {Query} [query]
 * @param {AbortSignal} [signal]
 */
export const get = (where, query, signal) => ask('GET', where, { query: query ?? {}, ...(signal && { signal }) });

/**
 * Returns a fallback if the resource does not exist or the user is not authorized to read it.
 * @param {Promise<any>} answer
 * @param {any} otherwise
 */
export const or = (answer, otherwise) =>
  answer.catch((error) => {
    if (error instanceof Failure && [401, 403, 404].includes(error.status)) return otherwise;
    throw error;
  });
