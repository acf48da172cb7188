// Builds elements. Names and paths come from users, so they only ever become text nodes.

const SVG_TAGS = new Set(['svg', 'path']);

export function el(tag, attributes, ...children) {
  const node = SVG_TAGS.has(tag)
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children.flat(Infinity).filter(child => child !== null));
  return node;
}

export const marked = (kind, text) => el('span', { class: kind }, text);
export const card = (title, ...content) => el('section', {}, el('h2', {}, title), ...content);
// Messages mark commands with backticks.
export const withCode = text => text.split('`').map((part, nth) => (nth % 2 ? el('code', {}, part) : part));
export const faint = text => el('p', { class: 'faint' }, text);

// Redraws the page after a click. The id lets the button keep the keyboard focus across redraws.
export function button({ id, isPressed, onClick }, ...label) {
  const node = el('button', { 'data-id': id }, label);
  if (isPressed !== undefined) node.setAttribute('aria-pressed', isPressed);
  node.addEventListener('click', () => {
    onClick();
    dispatchEvent(new Event('redraw'));
  });
  return node;
}
