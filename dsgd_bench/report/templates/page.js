// What a reader can do with the page: sort and filter tables, filter trials, follow
// links between both, copy texts, enlarge figures. Without scripts everything is there,
// too.

// A cell's number, by which columns of numbers are sorted; what has none comes last.
const numberOf = (cell) => {
  const value = parseFloat(cell.dataset.key ?? cell.textContent);
  return Number.isNaN(value) ? Infinity : value;
};

function sortBy(head) {
  const table = head.closest("table"), place = head.cellIndex;
  const down = head.ariaSort === "ascending";
  const compare = head.classList.contains("number")
    ? (a, b) => numberOf(a) - numberOf(b) || 0  // two infinities are equal
    : (a, b) => a.textContent.localeCompare(b.textContent, "en", { numeric: true });
  const rows = [...table.tBodies[0].rows];
  rows.sort((a, b) => compare(a.cells[place], b.cells[place]) * (down ? -1 : 1));
  table.tBodies[0].replaceChildren(...rows);
  table.classList.add("sorted");  // lines between blocks have no meaning any more
  for (const other of head.parentNode.cells) other.removeAttribute("aria-sort");
  head.ariaSort = down ? "descending" : "ascending";
}

function filterBy(field, items) {
  const words = field.value.toLowerCase().split(/\s+/);
  for (const item of items) {
    const text = item.textContent.toLowerCase();
    item.hidden = !words.every((word) => text.includes(word));
  }
}

// A field above `place` that hides those of its items that lack a word; few need none.
function addFilter(place, what, items) {
  if (items.length < 10) return;
  const field = document.createElement("input");
  field.type = "search";
  field.placeholder = `Filter ${what}`;
  field.ariaLabel = field.placeholder;
  field.addEventListener("input", () => filterBy(field, items));
  place.before(field);
}

for (const table of document.querySelectorAll("table")) {
  const rows = table.tBodies[0].rows.length;
  if (rows < 2) continue;
  for (const head of table.querySelectorAll("th:not(.bars)")) {
    const button = document.createElement("button");
    button.append(...head.childNodes);
    button.title = "sort";
    button.addEventListener("click", () => sortBy(head));
    head.append(button);
  }
  addFilter(table.parentNode, "rows", table.tBodies[0].rows);
}

for (const trials of document.querySelectorAll(".trials > div")) {
  addFilter(trials, "trials", trials.querySelectorAll("details"));
}

// Show what a link leads to, a row or the trials of a point, if it is filtered out or
// folded up; the browser then goes there.
function reveal(target) {
  const list = target.closest(".scroll, .trials > div");
  if (list && (target.hidden || target.querySelector("[hidden]"))) {
    const field = list.previousElementSibling;
    field.value = "";
    field.dispatchEvent(new Event("input"));
  }
  const all = target.closest("details"), trials = target.querySelectorAll("details");
  if (all) all.open = true;
  if (trials.length === 1) trials[0].open = true;
}

for (const link of document.querySelectorAll("a")) {
  link.addEventListener("click", () => reveal(document.querySelector(link.hash)));
}

for (const text of document.querySelectorAll("pre")) {
  const button = document.createElement("button");
  button.textContent = "copy";
  button.addEventListener("click", () => {
    getSelection().selectAllChildren(text);  // where the clipboard is not ours to write
    navigator.clipboard?.writeText(text.textContent).catch(() => {});
  });
  text.after(button);
}

for (const figure of document.querySelectorAll("figure.card")) {
  const button = document.createElement("button");
  button.textContent = "enlarge";
  button.addEventListener("click", () => {
    const large = figure.classList.toggle("large");
    button.textContent = large ? "fit to the page" : "enlarge";
  });
  figure.querySelector("figcaption").append(" ", button);
}
