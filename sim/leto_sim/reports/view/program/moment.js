// At the side: the moment in words, and the logs of all nodes as they are then.

const CELL_WIDTH = 21;  // of an entry
const DENSE_FROM = 6;  // nodes: then each takes a line instead of two

function element(tag, { text = "", name = "" } = {}) {
  const made = document.createElement(tag);
  made.textContent = text;
  made.className = name;
  return made;
}

function describe() {
  $("event").textContent = `event ${events[here]}`;
  $("event").href = `#event=${events[here]}`;
  $("time").textContent = `${(times[here] / 1000).toFixed(3)} ms`;
  $("what").replaceChildren(
    ...lanes[here] >= 0 ? [element("b", { text: `${names[lanes[here]]} ` })] : [], texts[here]);
  $("steps").replaceChildren(
    ...(stepsAt.get(here) ?? []).map((step) => element("li", { text: step })),
    ...[...saidAt(here), ...clientsAt(here)].map(linkItem));
  $("count").textContent = `${(here + 1).toLocaleString("en")} of ${(last + 1).toLocaleString("en")}`;
  describeLogs();
}

/** A message or an operation, which leads to its other end. */
function linkItem({ text, goes }) {
  const item = element("li", { name: "said" });
  if (goes === undefined || goes === here) { item.textContent = text; return item; }
  const link = element("a", { text });
  link.href = `#event=${events[goes]}`;
  link.title = `event ${events[goes]}`;
  link.addEventListener("click", (event) => { event.preventDefault(); go(goes); });
  item.append(link);
  return item;
}

// --- logs -----------------------------------------------------------------------------------

const isDense = names.length >= DENSE_FROM;
$("logs").classList.toggle("dense", isDense);
const logRows = names.map((name) => {
  const row = element("div", { name: "node" });
  row.append(element("b", { text: name }), element("span", { name: "role" }), element("canvas"));
  row.querySelector(".role").append(element("em"), element("span"));
  $("logs").append(row);
  return row;
});

function describeLogs() {
  const now = names.map((_, node) => standingAt(node, here));
  const ends = now.filter(Boolean).flatMap((standing) => [endOf(standing.log), endOf(standing.disk)]);
  const highest = Math.max(1, ...ends);
  now.forEach((standing, node) => {
    logRows[node].hidden = !standing;
    if (standing) describeNode(logRows[node], standing);
  });
  const canvas = logRows.find((row) => !row.hidden)?.querySelector("canvas");
  const count = Math.max(4, Math.floor((canvas ? sizeOf(canvas).width : 0) / CELL_WIDTH));
  const lowest = Math.max(1, highest - count + 1);
  $("range").textContent = `entries ${lowest} to ${highest}, by term`;
  now.forEach((standing, node) => {
    if (standing) drawLog(logRows[node].querySelector("canvas"), standing, lowest, count);
  });
}

function describeNode(row, standing) {
  const { term, commit, applied, vote } = standing;
  const voted = !vote ? "" : ` · voted for ${names.includes(vote) ? vote : "a removed node"}`;
  row.className = `node ${standing.up ? standing.role : "off"}`;
  row.querySelector("em").textContent = condition(standing);
  const whole = hasRaft(standing)
    ? `term ${term} · commit ${commit} · applied ${applied}${voted}`
    : run.run.level === "host" ? "" : `on disk up to ${endOf(standing.disk)}`;
  row.title = whole;
  row.querySelector(".role span").textContent = !isDense ? whole
    : hasRaft(standing) ? `t${term} · c${commit}` : "";
}
