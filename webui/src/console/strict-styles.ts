// xterm.js writes <style> elements and style attributes, which the content security policy forbids. This module
// puts their text into adopted style sheets and `element.style`, which it allows. Import it before xterm.js.
const createElement = document.createElement.bind(document);
const { setAttribute } = Element.prototype;
const owners = new WeakMap<CSSStyleSheet, Element>();

document.createElement = ((tag: string, options?: ElementCreationOptions) => {
  if (tag !== 'style') return createElement(tag, options);
  const placeholder = createElement('template');
  const sheet = new CSSStyleSheet();
  owners.set(sheet, placeholder);
  document.adoptedStyleSheets.push(sheet);
  return Object.defineProperty(placeholder, 'textContent', { set: (text: string) => sheet.replaceSync(text) });
}) as typeof document.createElement;

Element.prototype.setAttribute = function (name, value) {
  if (name === 'style' && this instanceof HTMLElement) this.style.cssText = value;
  else setAttribute.call(this, name, value);
};

/** Removes the style sheets of terminals that were closed. */
export function dropUnusedStyles() {
  document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => owners.get(sheet)?.isConnected ?? true);
}
