// A card for each server, with its buttons and its terminal. A phone shows one card at a time.

const TERMINAL_LINES_MAX = 300;
const cards = new Map();  // server name -> its card and its tab

/** Shows a state on the cards. A hidden card keeps its terminal, since the slider may bring it back. */
function showServers(cluster) {
  cluster.nodes.forEach(showServer);
  for (const [name, { card, tab }] of cards) card.hidden = tab.hidden = !nodeNamed(cluster, name);
  if (!document.querySelector(".server.selected:not([hidden])")) selectCard((leaderOf(cluster) ?? cluster.nodes[0]).name);
}

function showServer(node) {
  if (!cards.has(node.name)) cards.set(node.name, createCard(node.name));
  const { card, tab } = cards.get(node.name), isCut = node.isCutOff;
  const role = node.up ? node.role || "starting" : "down";
  card.dataset.role = role;
  setText(tab, `${node.name} · ${role}`);
  setText(card.querySelector(".role"), role + (node.role ? ` · term ${node.term}` : "") + (isCut ? " · cut off" : ""));
  const [power, network] = card.querySelectorAll(".buttons button");
  setText(power, node.up ? "Kill" : "Start");
  power.dataset.do = node.up ? "kill" : "start";
  setText(network, isCut ? "Reconnect" : "Cut off");
  network.dataset.do = isCut ? "reconnect" : "cut off";
}

/** Changes an element's text only if it differs, since replacing it can swallow a click. */
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function selectCard(selectedName) {
  for (const [name, { card, tab }] of cards) {
    card.classList.toggle("selected", name === selectedName);
    tab.setAttribute("aria-current", String(name === selectedName));
  }
}

function removeCards() {
  cards.clear();
  $("servers").replaceChildren();
  $("tabs").replaceChildren();
}

function createCard(name) {
  const card = $("server").content.cloneNode(true).firstElementChild, tab = createElement("button");
  card.querySelector("h3").textContent = name;
  card.querySelector(".prompt").textContent = `${name}>`;
  card.querySelector(".buttons").addEventListener("click", ({ target }) => {
    const action = target.dataset.do;
    if (action === "files") worker.postMessage({ files: name });
    else if (action) act(action, name);
  });
  listenToTerminal(name, card.querySelector("form"));
  tab.addEventListener("click", () => selectCard(name));
  $("servers").append(card);
  $("tabs").append(tab);
  return { card, tab };
}

function listenToTerminal(name, form) {
  const input = form.querySelector("input"), history = [];
  let position = 0;  // in the history, for the arrow keys
  input.setAttribute("aria-label", `Command for ${name}`);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const line = input.value.trim();
    if (!line) return;
    position = history.push(line);
    input.value = "";
    act("type", name, line);
  });
  input.addEventListener("keydown", (event) => {
    if (event.ctrlKey && event.key === "c" && input.selectionStart === input.selectionEnd) act("interrupt", name);
    const direction = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!direction) return;
    event.preventDefault();
    position = Math.max(0, Math.min(history.length, position + direction));
    input.value = history[position] ?? "";
  });
}

function print(name, text, className = "") {
  const output = cards.get(name).card.querySelector(".output");
  output.append(createElement("div", text, className));
  while (output.childElementCount > TERMINAL_LINES_MAX) output.firstElementChild.remove();
  output.scrollTop = output.scrollHeight;
}

/** Prints a reply, or a line that the visitor has typed. */
function showReply({ node, line, text, wire: [sent, received] = [] }) {
  if (!cards.has(node)) return;  // the server has left before a linked visit was shown
  if (line !== undefined) {
    print(node, `${node}> ${line}`, "command");
    return;
  }
  if ($("bytes").checked && sent) print(node, `→ ${sent}`, "wire");
  if ($("bytes").checked && received) print(node, `← ${received}`, "wire");
  print(node, text, /^\(error\)|^Error|^Could not/.test(text) ? "error" : "");
}

function showFiles(name, files) {
  $("files-title").textContent = `The files of ${name}`;
  $("files-list").replaceChildren(...files.flatMap(([file, size, bytes]) => [
    createElement("p", `${file} has ${size.toLocaleString("en")} bytes. ${bytes ? "Its content ends with:" : "It has no content yet."}`),
    createElement("pre", bytes),
  ]));
  $("files").showModal();
}
