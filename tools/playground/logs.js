// The table of the servers' logs: a row for each server, and a column for each recent index.

const LOG_COLUMN_PX = 104;
let shownLogs = "";  // what the table shows, so that it is rebuilt only after a change

function createElement(tag, text = "", className = "") {
  const element = document.createElement(tag);
  element.textContent = text;  // never markup: a link can contain anybody's commands
  element.className = className;
  return element;
}

function showLogs(table, cluster) {
  const columnCount = Math.max(3, Math.min(12, Math.floor(table.clientWidth / LOG_COLUMN_PX)));
  const logs = cluster.nodes.map(({ name, entries, commitIndex }) => [name, entries, commitIndex]);
  const description = JSON.stringify([columnCount, colours.isDark, logs]);
  if (description === shownLogs) return;
  shownLogs = description;

  const lastIndex = Math.max(columnCount, ...cluster.nodes.map((node) => node.lastIndex));
  const indexes = Array.from({ length: columnCount }, (_, column) => lastIndex - columnCount + 1 + column);
  const row = (title, cells) => {
    const element = createElement("tr");
    element.append(createElement("th", title), ...cells);
    return element;
  };
  table.replaceChildren(
    row("", indexes.map((index) => createElement("th", index))),
    ...cluster.nodes.map((node) => row(node.name, indexes.map((index) => createLogCell(node, index)))),
  );
}

function createLogCell(node, index) {
  const entry = node.entries.find(([entryIndex]) => entryIndex === index);
  if (!entry) return createElement("td", index <= node.snapshotIndex ? "in snapshot" : "", "absent");
  const [, term, label, isDurable] = entry, cell = createElement("td");
  cell.append(createElement("b", term), label);
  cell.title = `entry ${index} of term ${term}: ${label}`;
  cell.style.background = termFill(term, 0.25);
  cell.classList.toggle("volatile", !isDurable);
  cell.classList.toggle("committed", index <= node.commitIndex);
  return cell;
}
