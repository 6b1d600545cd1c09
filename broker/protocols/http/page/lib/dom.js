// Builds elements and reconciles the DOM with the output of a view. Strings only ever become text
// nodes or attribute values, so names and messages cannot inject markup.

/** @typedef {Node | string | number | null | undefined | false | Child[]} Child */
/** @typedef {Record<string, any>} Props */

const SVG = 'http://www.w3.org/2000/svg';

/**
 * The event handler names of elements created by `h`, so that `show` can copy the handlers.
 * @type {WeakMap<Element, string[]>}
 */
const handlers = new WeakMap();

/**
 * @template {Element} E
 * @param {E} element
 * @param {Props | null} props
 * @param {Child[]} children
 * @returns {E}
 */
function fill(element, props, children) {
  const events = [];
  for (const [name, value] of Object.entries(props ?? {})) {
    if (name.startsWith('on')) {
      if (value) {
        /** @type {any} */ (element)[name] = value;
        events.push(name);
      }
    } else if (name === 'value' || name === 'checked' || name === 'indeterminate') {
      /** @type {any} */ (element)[name] = value;
    } else if (value !== null && value !== undefined && value !== false) {
      element.setAttribute(name, value === true ? '' : String(value));
    }
  }
  if (events.length) handlers.set(element, events);
  element.append(...nodes(children));
  // The value of a select can only be set once it has its options.
  if (element instanceof HTMLSelectElement && props?.value !== undefined) element.value = props.value;
  return element;
}

/**
 * @param {Child[]} children
 * @returns {Node[]}
 */
function nodes(children) {
  /** @type {Node[]} */
  const found = [];
  for (const child of children) {
    if (Array.isArray(child)) found.push(...nodes(child));
    else if (child instanceof Node) found.push(child);
    else if (child !== null && child !== undefined && child !== false)
      found.push(document.createTextNode(String(child)));
  }
  return found;
}

/**
 * An HTML element. Properties that start with `on` are event handlers; the others are attributes.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Props | null} [props]
 * @param {...Child} children
 */
export const h = (tag, props, ...children) => fill(document.createElement(tag), props ?? null, children);

/**
 * An SVG element.
 * @template {keyof SVGElementTagNameMap} T
 * @param {T} tag
 * @param {Props | null} [props]
 * @param {...Child} children
 */
export const s = (tag, props, ...children) =>
  fill(/** @type {SVGElementTagNameMap[T]} */ (document.createElementNS(SVG, tag)), props ?? null, children);

/** The URL of the logo. */
export const ICON = new URL('../icon.svg', import.meta.url).href;

/** A shell command, with a copy button if the clipboard API is available. @param {string} text */
export const command = (text) =>
  h(
    'span',
    { class: 'command' },
    h('code', null, text),
    navigator.clipboard &&
      h(
        'button',
        {
          class: 'quiet',
          'aria-label': `Copy ${text}`,
          onclick: async (/** @type {any} */ event) => {
            const button = event.currentTarget;
            await navigator.clipboard.writeText(text);
            button.textContent = 'Copied';
          },
        },
        'Copy',
      ),
  );

/**
 * Sets the children of an element. Existing elements are updated in place, which preserves focus,
 * selection and scroll position. Elements with `data-own` manage their own children, based on their
 * `data` property if they have one.
 * @param {Element} parent
 * @param {...Child} children
 */
export function show(parent, ...children) {
  const wanted = nodes(children);
  wanted.forEach((node, nth) => {
    const key = keyOf(node);
    let known = parent.childNodes[nth];
    if (known && key !== keyOf(known)) {
      const later = key ? [...parent.childNodes].slice(nth + 1).find((other) => keyOf(other) === key) : undefined;
      known = /** @type {ChildNode} */ (parent.insertBefore(later ?? node, known));
    }
    if (!known) parent.append(node);
    else if (known !== node && !take(known, node)) parent.replaceChild(node, known);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/** @param {Node} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute('data-key') : null);

/**
 * Updates an existing node to match a new one. Returns false if their types differ.
 * @param {Node} old
 * @param {Node} now
 */
function take(old, now) {
  if (old.nodeName !== now.nodeName) return false;
  if (!(old instanceof Element) || !(now instanceof Element)) {
    if (old.nodeValue !== now.nodeValue) old.nodeValue = now.nodeValue;
    return true;
  }
  if (old.getAttribute('data-own') !== now.getAttribute('data-own')) return false;
  for (const { name } of [...old.attributes]) {
    // Keep expanded `details` elements open.
    if (!now.hasAttribute(name) && name !== 'open') old.removeAttribute(name);
  }
  for (const { name, value } of now.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const events = handlers.get(now) ?? [];
  for (const name of handlers.get(old) ?? []) {
    if (!events.includes(name)) /** @type {any} */ (old)[name] = null;
  }
  for (const name of events) /** @type {any} */ (old)[name] = /** @type {any} */ (now)[name];
  handlers.set(old, events);
  if (!old.hasAttribute('data-own')) show(old, ...now.childNodes);
  else if ('data' in now) /** @type {any} */ (old).data = now.data;
  if (old instanceof HTMLInputElement && now instanceof HTMLInputElement) {
    old.checked = now.checked;
    old.indeterminate = now.indeterminate;
    if (old !== document.activeElement && old.value !== now.value) old.value = now.value;
  } else if (old instanceof HTMLSelectElement && now instanceof HTMLSelectElement) {
    if (old !== document.activeElement && old.value !== now.value) old.value = now.value;
  }
  return true;
}
