// Routing by URL fragment, such as `#/queues?sort=messages&page=2`, and stored preferences. The
// fragment holds the whole state of a list, so that links can be shared.

/** @typedef {{parts: string[], query: URLSearchParams}} Place */

/** @returns {Place} */
export function here() {
  const [where = '', query = ''] = location.hash.replace(/^#\/?/, '').split('?', 2);
  return { parts: where.split('/').filter(Boolean).map(decoded), query: new URLSearchParams(query) };
}

/** @param {string} part */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/**
 * The URL of a view.
 * @param {string[]} parts
 * @param {Record<string, string | number | boolean | null | undefined>} [query]
 */
export function to(parts, query = {}) {
  const given = Object.entries(query).filter(
    ([, value]) => value !== null && value !== undefined && value !== '' && value !== false,
  );
  const asked = new URLSearchParams(given.map(([key, value]) => [key, String(value)])).toString();
  return `#/${parts.map(encodeURIComponent).join('/')}${asked && `?${asked}`}`;
}

/**
 * The URL of the current view with some query parameters changed.
 * @param {Record<string, string | number | boolean | null | undefined>} changed
 */
export function changed(changed) {
  const { parts, query } = here();
  return to(parts, { ...Object.fromEntries(query), ...changed });
}

/** Navigates without adding a history entry. @param {string} address */
export function replace(address) {
  history.replaceState(null, '', address);
  window.dispatchEvent(new HashChangeEvent('hashchange'));
}

/** The user's multiplier for refresh intervals. 0 disables automatic refresh. */
export const pace = () => Number(remembered('pace', 1));

/** Reads a preference from local storage. @param {string} key @param {any} otherwise */
export function remembered(key, otherwise) {
  try {
    return JSON.parse(localStorage.getItem(`warren.${key}`) ?? 'null') ?? otherwise;
  } catch {
    return otherwise;
  }
}

/** @param {string} key @param {any} value */
export function remember(key, value) {
  try {
    localStorage.setItem(`warren.${key}`, JSON.stringify(value));
  } catch {
    // Storage is unavailable or full, so the preference is not saved.
  }
}
