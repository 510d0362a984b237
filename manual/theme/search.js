// Searches MANUAL, the index that mkdocs has written, with lunr.
const RESULTS_MAX = 30;
const EXCERPT_CHARS = 240;

// mkdocs 1.4 leaves entities in titles. A document from DOMParser runs no scripts.
const plain = (html) => new DOMParser().parseFromString(html, 'text/html').body.textContent;
const pageOf = (location) => location.split('#')[0];
const pageTitles = new Map(MANUAL.docs.filter((it) => !it.location.includes('#')).map((it) => [it.location, plain(it.title)]));
const sections = MANUAL.docs.filter((it) => it.location.includes('#'));

lunr.tokenizer.separator = /[^\p{L}\p{N}]+/u;
const index = lunr(function () {
  this.field('title', { boost: 4 });
  this.field('page', { boost: 2 });
  this.field('text');
  sections.forEach(({ location, title, text }, id) => {
    const isForDevelopers = /^(decisions|development)\//.test(location);
    this.add({ id, title, text, page: pageTitles.get(pageOf(location)) }, { boost: isForDevelopers ? 0.3 : 1 });
  });
});

/** Sections with the very phrase come first, then those with the most words of it. */
function search(phrase) {
  const hits = index.query((query) => query.term(lunr.tokenizer(phrase)));
  const rank = (hit) => {
    const { title, text } = sections[hit.ref];
    return Object.keys(hit.matchData.metadata).length + Number(`${title} ${text}`.toLowerCase().includes(phrase));
  };
  return hits.sort((a, b) => rank(b) - rank(a) || b.score - a.score);
}

function element(tag, ...content) {
  const made = document.createElement(tag);
  made.append(...content);
  return made;
}

function result(hit, phrase) {
  const { location, title, text } = sections[hit.ref];
  const link = element('a', [...new Set([pageTitles.get(pageOf(location)), plain(title)])].join(' › '));
  link.href = location;
  const places = [phrase, ...Object.keys(hit.matchData.metadata)].map((word) => text.toLowerCase().indexOf(word));
  const start = text.lastIndexOf(' ', (places.find((place) => place >= 0) ?? 0) - EXCERPT_CHARS / 4) + 1;
  const end = start + EXCERPT_CHARS;
  const excerpt = `${start ? '… ' : ''}${text.slice(start, end)}${end < text.length ? ' …' : ''}`;
  return element('article', element('h3', link), element('p', excerpt));
}

const input = document.querySelector('input[name=q]');
function show() {
  const phrase = input.value.trim().toLowerCase();
  const hits = phrase ? search(phrase) : [];
  document.getElementById('count').textContent = phrase && !hits.length ? 'Nothing was found.' : '';
  document.getElementById('results').replaceChildren(...hits.slice(0, RESULTS_MAX).map((hit) => result(hit, phrase)));
}
input.value = new URLSearchParams(window.location.search).get('q') ?? '';
input.addEventListener('input', show);
input.focus();
show();
