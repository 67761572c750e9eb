// Searches the sections that MkDocs has indexed. The query is plain words: lunr's own query syntax would take
// `ctx:after` for a field, and `--keep` for an exclusion.
const MAX_RESULTS = 30;
const EXCERPT_LENGTH = 240;

async function loadSections() {
  const { docs } = await (await fetch("search/search_index.json")).json();
  const decoder = document.createElement("textarea");
  const titles = new Map();
  for (const doc of docs) {
    decoder.innerHTML = doc.title; // a title has HTML entities
    doc.title = decoder.value.replaceAll("`", "");
    titles.set(doc.location, doc.title);
  }
  return docs.filter((doc) => doc.location.includes("#") && !doc.location.startsWith("internals/"))
    .map((doc) => ({ ...doc, page: titles.get(doc.location.split("#")[0]) }));
}

function buildIndex(sections) {
  lunr.tokenizer.separator = /\W/;
  return lunr((builder) => {
    builder.pipeline.remove(lunr.stopWordFilter); // `after`, `when` and `get` are names here
    builder.field("title", { boost: 3 });
    builder.field("page");
    builder.field("text");
    sections.forEach((section, id) => builder.add({ ...section, id }));
  });
}

function search(sections, index, phrase) {
  const words = lunr.tokenizer(phrase);
  if (words.length === 0) return [];
  let matches = index.query((query) => query.term(words));
  if (matches.length === 0) {
    matches = index.query((query) => query.term(words, { wildcard: lunr.Query.wildcard.TRAILING }));
  }
  // Prefer sections that have more of the words, the exact phrase, or an example from the guide.
  return matches.map(({ ref, score, matchData }) => {
    const section = sections[ref];
    const stems = Object.keys(matchData.metadata);
    score *= stems.length;
    if (`${section.title} ${section.text}`.toLowerCase().includes(phrase)) score *= 2;
    if (section.location.startsWith("guide/")) score *= 2;
    return { ...section, stems, score };
  }).sort((a, b) => b.score - a.score).slice(0, MAX_RESULTS);
}

function excerpt({ text, stems }, phrase) {
  const terms = [phrase, ...stems.sort((a, b) => b.length - a.length)];
  const at = terms.map((term) => text.toLowerCase().indexOf(term)).find((index) => index >= 0) ?? 0;
  const start = text.lastIndexOf(" ", at - EXCERPT_LENGTH / 3) + 1;
  const end = start + EXCERPT_LENGTH;
  return (start > 0 ? "… " : "") + text.slice(start, end) + (end < text.length ? "…" : "");
}

const input = document.querySelector("[name=q]");
const statusLine = document.getElementById("status");

function show(sections, index) {
  const phrase = input.value.trim().toLowerCase();
  const results = search(sections, index, phrase);
  document.getElementById("results").replaceChildren(...results.flatMap((result) => {
    const link = document.createElement("a"), text = document.createElement("p");
    link.href = result.location;
    link.textContent = result.page === result.title ? result.page : `${result.page} › ${result.title}`;
    text.textContent = excerpt(result, phrase);
    return [link, text];
  }));
  statusLine.textContent = `${results.length > 0 ? "Results" : "No results"} for “${input.value}”`;
  history.replaceState(null, "", "?" + new URLSearchParams({ q: input.value }));
}

input.value = new URLSearchParams(location.search).get("q") ?? "";
loadSections().then((sections) => {
  const index = buildIndex(sections);
  input.addEventListener("input", () => show(sections, index));
  show(sections, index);
}).catch((error) => {
  statusLine.textContent = `The search failed: ${error.message}. It needs a web server, such as python3 -m http.server.`;
});
